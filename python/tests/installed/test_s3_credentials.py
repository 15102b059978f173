"""Where a pipeline finds its credentials for S3. Each service of AWS is a mock on loopback."""

import json
import os
import re
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest.mock import patch

import mobula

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
CONFIG = "[profile work]\nregion = eu-north-1\n\n[profile chained]\nrole_arn = r\nsource_profile = work\n"


class Aws(BaseHTTPRequestHandler):
    """Hands out keys for the right token. S3 refuses each request, and names its key and its region."""

    def do_GET(self):
        if self.path == "/pod" and self.headers["Authorization"] == "the-token":
            return self.answer(200, json.dumps(POD))
        key, region = re.search(r"Credential=([^/]*)/\d+/([^/]*)", self.headers["Authorization"]).groups()
        self.answer(403, f"the key {key} in {region}")

    def do_HEAD(self):
        self.answer(404, "")

    def do_POST(self):
        self.answer(200 if "WebIdentityToken=the-token" in self.path else 403, ROLE)

    def answer(self, status, text):
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


class Credentials(TestCase):
    def serve(self, tls=None):
        server = ThreadingHTTPServer(("127.0.0.1", 0), Aws)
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
            ({"AWS_PROFILE": "chained"}, "aws configure export-credentials"),
            ({"AWS_SHARED_CREDENTIALS_FILE": str(self.folder / "none")}, "set AWS_ACCESS_KEY_ID.*CHAIN"),
            ({"MOBULA_CREDENTIAL_CHAIN": "yes"}, "must be `true` or `false`"),
        ]:
            with self.subTest(message), patch.dict(os.environ, common | variables, clear=True):
                self.assertRaisesRegex(
                    mobula.PipelineError, message, mobula.read_csv("s3://shop/*.csv").count
                )
