"""Where a pipeline finds its credentials for S3. Each service of AWS is a mock on loopback."""

import json
import os
import re
import ssl
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest.mock import patch

import mobula
import skips

from support import TestCase

EXPIRY = "2999-01-01T00:00:00Z"
ROLE = f"""<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>
<AccessKeyId>of-the-role</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>
<Expiration>{EXPIRY}</Expiration>
</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"""
POD = {"AccessKeyId": "of-the-pod", "SecretAccessKey": "s", "Token": "t", "Expiration": EXPIRY}
CREDENTIALS = """
[default]
aws_access_key_id = of-the-default
aws_secret_access_key = s

[work]
aws_access_key_id=of-the-profile
aws_secret_access_key=s
"""
CONFIG = """
[profile work]
region = eu-north-1

[profile chained]
role_arn = r
source_profile = work

[profile browser]
sso_role_name = r
"""
# It notes each of its runs in a file, and prints a key with the number of the run.
PROCESS = """
import json, sys
with open(sys.argv[1], "a") as runs:
    runs.write("x")
    key = f"of-run-{runs.tell()}"
print(json.dumps({"Version": 1, "AccessKeyId": key, "SecretAccessKey": "s", "Expiration": sys.argv[2]}))
"""
KEY = "aws_access_key_id = of-the-config\naws_secret_access_key = s\n"


class Aws(BaseHTTPRequestHandler):
    """Hands out keys for the right token. S3 refuses each request, and names its key and its region."""

    def do_GET(self):
        if self.path == "/pod" and self.headers["Authorization"] == "the-token":
            return self.answer(200, json.dumps(POD))
        key, region = re.search(r"Credential=([^/]*)/\d+/([^/]*)", self.headers["Authorization"]).groups()
        self.server.seen.append((key, region, self.headers["X-Amz-Security-Token"]))
        self.answer(403, f"the key {key} in {region}")

    def do_HEAD(self):
        self.answer(404, "")

    def do_POST(self):
        request = self.path + self.rfile.read(int(self.headers["Content-Length"] or 0)).decode()
        if "Credential=of-the-profile/" in self.headers.get("Authorization", ""):
            return self.answer(200, ROLE.replace("WithWebIdentity", ""))
        self.answer(200 if "WebIdentityToken=the-token" in request else 403, ROLE)

    def answer(self, status, text):
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


class Credentials(TestCase):
    def setUp(self):
        super().setUp()
        self.seen = []

    def serve(self, tls=None):
        server = ThreadingHTTPServer(("127.0.0.1", 0), Aws)
        server.seen = self.seen
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"

    def tls(self):
        key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem"
        command = f"openssl req -x509 -subj /CN=localhost {key} -out cert.pem"
        subprocess.run(command.split(), cwd=self.folder, check=True, capture_output=True)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.folder / "cert.pem", self.folder / "key.pem")
        return context

    def test_the_first_credentials_that_the_user_or_the_platform_names_are_used(self):
        # SK-1
        for name, text in [("credentials", CREDENTIALS), ("config", CONFIG), ("token", "the-token")]:
            (self.folder / name).write_text(text)
        url, token = self.serve(), str(self.folder / "token")
        common = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")} | {
            "AWS_ENDPOINT": url,
            "AWS_ALLOW_HTTP": "true",
            "AWS_ENDPOINT_URL_STS": self.serve(self.tls()),
            "AWS_ALLOW_INVALID_CERTIFICATES": "true",
            "AWS_METADATA_ENDPOINT": url,
            "AWS_CONFIG_FILE": str(self.folder / "config"),
            "AWS_SHARED_CREDENTIALS_FILE": str(self.folder / "credentials"),
        }
        role = {"AWS_ROLE_ARN": "r", "AWS_WEB_IDENTITY_TOKEN_FILE": token}
        pod = {
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{url}/pod",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": token,
        }
        key = {"AWS_ACCESS_KEY_ID": "of-the-variable", "AWS_SECRET_ACCESS_KEY": "s"}
        for variables, message in [
            ({**key, **role, "AWS_PROFILE": "work"}, "the key of-the-variable in eu-north-1"),
            ({"AWS_DEFAULT_PROFILE": "work", "AWS_PROFILE": "play"}, "the key of-the-profile"),
            ({**role, "AWS_PROFILE": "work"}, "the key of-the-profile in eu-north-1"),
            (role, "the key of-the-role"),
            (pod, "the key of-the-pod"),
            ({}, "the key of-the-default"),
            ({"AWS_PROFILE": "play"}, "there is no profile `play`"),
            ({"AWS_PROFILE": "chained"}, "the key of-the-role"),
            ({"AWS_PROFILE": "browser"}, "aws configure export-credentials"),
            ({"AWS_PROFILE": "my shop"}, "needs a name without spaces"),
            ({"AWS_SHARED_CREDENTIALS_FILE": str(self.folder / "none")}, "set AWS_ACCESS_KEY_ID.*CHAIN"),
            ({"MOBULA_CREDENTIAL_CHAIN": "yes"}, "must be `true` or `false`"),
        ]:
            with self.subTest(message), patch.dict(os.environ, common | variables, clear=True):
                self.assertRaisesRegex(
                    mobula.PipelineError, message, mobula.read_csv("s3://shop/*.csv").count
                )

    def with_config(self, config: str, **variables: str):
        """Sets the variables for these profiles. The variables name no store."""
        (self.folder / ".aws").mkdir(exist_ok=True)
        (self.folder / ".aws/config").write_text(config)
        (self.folder / ".aws/credentials").write_text(CREDENTIALS)
        common = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")} | {
            "HOME": str(self.folder),
            "AWS_ALLOW_HTTP": "true",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        return patch.dict(os.environ, common | variables, clear=True)

    def process(self, expiry: str) -> str:
        (self.folder / "process.py").write_text(PROCESS)
        return f"credential_process = {sys.executable} {self.folder}/process.py {self.folder}/runs {expiry}\n"

    @skips.unless_installed("botocore")
    def test_requests_are_signed_as_botocore_signs_them(self) -> None:
        import botocore.exceptions
        import botocore.session

        url = self.serve()
        other = f"{url}/other"
        place = f"region = eu-north-1\nendpoint_url = {url}\n"
        work = f"[profile work]\n{place}"
        own = f"[profile own]\n{place}"
        key = {"AWS_ACCESS_KEY_ID": "of-the-variable", "AWS_SECRET_ACCESS_KEY": "s"}
        (self.folder / "token").write_text("the-token")
        role = "role_arn = arn:aws:iam::123456789012:role/reader\n"
        services = f"services = local\n[services local]\ns3 =\n  endpoint_url = {url}\n"
        cases = {
            "an empty key": (work, dict.fromkeys(key, "")),
            "an empty region": (work, {"AWS_REGION": ""}),
            "an empty endpoint": (work, {"AWS_ENDPOINT_URL": ""}),
            "an empty token": (work, {**key, "AWS_SESSION_TOKEN": ""}),
            "a token in the variables": (work, {"AWS_SESSION_TOKEN": "stale"}),
            "a token in the other file": (f"{work}aws_session_token = stale\n", {}),
            "a section without `profile`": (f"{work}[work]\nendpoint_url = {other}\nregion = other\n", {}),
            "a key and a process": (work + self.process(EXPIRY), {}),
            "an endpoint for S3": (
                f"[profile work]\nregion = eu-north-1\nendpoint_url = {other}\n{services}",
                {},
            ),
            "a key and a token": (f"{own}{KEY}aws_session_token = own\n", {}),
            "a process": (own + self.process(EXPIRY), {}),
            "a role": (f"{own}{role}source_profile = work\n", {}),
            "a web identity": (f"{own}{role}web_identity_token_file = {self.folder}/token\n", {}),
        }
        for name, (config, variables) in cases.items():
            profile = "own" if config.startswith(own) else "work"
            with self.subTest(name), self.with_config(config, AWS_PROFILE=profile, **variables):
                self.seen.clear()
                client = botocore.session.Session().create_client("s3")
                self.assertRaises(botocore.exceptions.ClientError, client.list_objects_v2, Bucket="shop")
                expected = self.seen.pop()
                (self.folder / "runs").unlink(missing_ok=True)
                with self.assertRaisesRegex(mobula.PipelineError, f"{client.meta.endpoint_url}/shop"):
                    mobula.read_csv("s3://shop/*.csv").count()
                self.assertEqual(set(self.seen), {expected})

    def test_a_line_that_cannot_be_parsed_is_named(self) -> None:
        with self.with_config("[default]\nregion: eu-north-1\n", AWS_ENDPOINT=self.serve()):
            self.assertRaisesRegex(
                mobula.PipelineError, "config on line 2", mobula.read_csv("s3://shop/a").count
            )

    def test_only_a_key_that_expires_is_fetched_again(self) -> None:
        url = self.serve()
        # The first request looks for an object, and the second lists a folder.
        for expiry, key in (EXPIRY, "of-run-1"), ("2001-01-01T00:00:00Z", "of-run-2"):
            config = f"[profile own]\n{self.process(expiry)}"
            with self.subTest(expiry), self.with_config(config, AWS_PROFILE="own", AWS_ENDPOINT=url):
                (self.folder / "runs").unlink(missing_ok=True)
                self.assertRaisesRegex(mobula.PipelineError, key, mobula.read_csv("s3://shop/a").count)

    def test_a_process_that_fails_is_quoted(self) -> None:
        config = "[profile own]\ncredential_process = sh -c 'echo log in first >&2; exit 1'\n"
        with self.with_config(config, AWS_PROFILE="own", AWS_ENDPOINT=self.serve()):
            message = "`own` gives no credentials.*log in first"
            self.assertRaisesRegex(mobula.PipelineError, message, mobula.read_csv("s3://shop/a").count)
