"""Packages, variables and folders follow tasks, actors and services."""

import io
import os
import pickle
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import zipfile
from contextlib import redirect_stderr
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from unittest import mock
from urllib.parse import urlsplit

import mobula
from mobula._runtime import code_archive

from support import Launched, TestCase, eventually, get, offline, post, wheel

KEY = "0123456789abcdef" * 4


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def other_wheel(folder, name, version, requires=None):
    path, info = folder / f"{name}-{version}-py3-none-any.whl", f"{name}-{version}.dist-info"
    metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr(f"{name}/__init__.py", f"__version__ = {version!r}")
        archive.writestr(f"{info}/METADATA", metadata + (f"Requires-Dist: {requires}\n" if requires else ""))
        archive.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        archive.writestr(f"{info}/RECORD", "")
    return path


def manifest(folder):
    command = [Path(sys.executable).with_name("mobula"), "manifest", "shop", "example/shop:1", "--", "node"]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=True).stdout


class Environments(TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.index = Path(folder.name)
        with mock.patch.dict(os.environ, offline(cls.index)):
            mobula.init(cpus=2, env=mobula.Env(variables={"MODE": "fast", "SHOP": "north"}))
        cls.addClassCleanup(mobula.shutdown)

    def built(self):
        return len(list(self.index.glob(".cache/mobula/packages/*/complete")))

    def test_two_actors_have_conflicting_versions_and_each_is_installed_once(self):
        @mobula.actor
        class Greeter:
            def facts(self):
                return import_module("greeting").__version__, find_spec("numpy") is None

        wheel(self.index, "1.0")
        # The second wheel is nowhere that `uv` looks, so it has to travel.
        environments, before = (
            [mobula.Env("greeting==1.0"), mobula.Env([wheel(self.folder, "2.0")])],
            self.built(),
        )
        actors = [Greeter.options(env=env).remote() for env in environments * 3]
        self.assertEqual(get([actor.facts.remote() for actor in actors]), [("1.0", True), ("2.0", True)] * 3)
        again = Greeter.options(env=mobula.Env(["greeting==1.0"], variables={"OTHER": "1"})).remote()
        self.assertEqual((get(again.facts.remote())[0], self.built() - before), ("1.0", 2))

    def test_a_task_has_a_copy_of_its_folder_and_merged_variables_and_passes_them_on(self):
        def facts():
            return (
                open("config.yaml").read(),
                import_module("shipped").N,
                os.environ["MODE"],
                os.environ["SHOP"],
            )

        (self.folder / "config.yaml").write_text("rate: 1")
        (self.folder / "shipped.py").write_text("N = 7")
        env = mobula.Env(folder=self.folder, variables={"MODE": "exact"})
        outer = mobula.task(lambda: (facts(), mobula.get(mobula.task(facts).remote())), env=env).remote()
        self.assertEqual(get(outer), (("rate: 1", 7, "exact", "north"),) * 2)
        self.assertEqual(get(mobula.task(os.getenv).remote("MODE")), "fast")
        (self.folder / "config.yaml").write_text("rate: 2")
        self.assertEqual(get(mobula.task(facts, env=env).remote())[0], "rate: 1")
        self.assertEqual(get(mobula.task(facts, env=mobula.Env(folder=self.folder)).remote())[0], "rate: 2")

    def test_a_service_has_the_packages_of_a_file_of_requirements(self):
        class Greeter:
            def version(self):
                return import_module("greeting").__version__, os.environ["MODE"]

        wheel(self.index, "4.0")
        (self.folder / "requirements.txt").write_bytes(b"\xef\xbb\xbfgreeting==4.0\r\n")
        env = mobula.Env(lock=self.folder / "requirements.txt")
        with mobula.serving.start(Greeter, listen=0, env=env) as service:
            self.assertEqual(post(f"{service.url}/version"), ["4.0", "fast"])

    def test_a_file_of_requirements_brings_the_files_that_it_includes(self):
        wheel(self.index, "5.0"), wheel(self.index, "5.1")
        files = {"app/all.txt": "-r ../base.txt", "base.txt": "greeting\n-c pins", "pins": "greeting==5.0"}
        write(self.folder, files)
        env = mobula.Env(lock=self.folder / "app/all.txt")
        version = mobula.task(lambda: import_module("greeting").__version__, env=env)
        self.assertEqual(get(version.remote()), "5.0")

    def test_packages_add_to_those_of_the_node_which_are_not_installed_again(self):
        """EK-2: no index has numpy."""

        def facts():
            names = [it.metadata["Name"] for it in import_module("importlib.metadata").distributions()]
            return import_module("added").__version__, find_spec("numpy").origin, names.count("numpy")

        env = mobula.Env([other_wheel(self.folder, "added", "1.0", "numpy>=1")], keep_installed=True)
        self.assertEqual(get(mobula.task(facts, env=env).remote()), ("1.0", find_spec("numpy").origin, 1))

    def test_the_version_of_an_environment_wins_over_that_of_the_node(self):
        """EK-1"""
        other_wheel(self.index, "numpy", "0.1")
        env = mobula.Env("numpy<1", keep_installed=True)
        facts = mobula.task(lambda: (import_module("numpy").__version__, bool(find_spec("pyarrow"))), env=env)
        self.assertEqual(get(facts.remote()), ("0.1", True))
        self.assertTrue(os.path.exists(find_spec("numpy").origin))

    def sent(self, folder, **options):
        """Returns the names that a task finds in its copy of a folder, and the warnings."""
        with redirect_stderr(io.StringIO()) as errors:
            names = get(mobula.task(os.listdir, env=mobula.Env(folder=folder, **options)).remote())
        return sorted(names), errors.getvalue()

    def test_a_folder_lacks_keys_and_what_its_options_name_and_ignored_files_are_named_once(self):
        sent = partial(self.sent, self.folder)
        write(self.folder, {".gitignore": ".env", ".env": "", "data.bin": "", "node.key": KEY})
        names, warnings = sent()
        self.assertEqual(names, [".env", ".gitignore", "data.bin"])
        self.assertRegex(warnings, r"\(\.env\).*gitignore=True.*\n.*a key \(node\.key\)")
        self.assertEqual(sent(), (names, ""))
        self.assertEqual(sent(gitignore=True, exclude="*.bin"), ([".gitignore"], ""))

    def test_a_folder_in_a_repository_lacks_just_what_git_ignores(self):
        """EF-3"""
        if not shutil.which("git"):
            self.skipTest("needs git (apt install git)")
        top, app = self.folder / "shop", self.folder / "shop/apps/web"
        write(app, dict.fromkeys([".env", "a.log", "b.log", "c.log", "anchored", "notes", "swap", "top"], ""))
        write(self.folder, {".gitignore": "*", "personal": "swap", "shop/dist/a.log": ""})
        git = partial(subprocess.check_output, cwd=top, text=True)
        git(["git", "init", "--quiet"])
        git(["git", "config", "core.excludesFile", self.folder / "personal"])
        outermost = ".env\n*.log\n/apps/web/anchored\n/top\ndist/"
        lists = {".gitignore": outermost, "apps/.gitignore": "!b.log", "apps/web/.gitignore": "!c.log"}
        write(top, {**lists, ".git/info/exclude": "notes"})
        kept = [".gitignore", "b.log", "c.log", "top"]
        self.assertEqual(git(["git", "ls-files", "--others", "--exclude-standard"], cwd=app).split(), kept)
        self.assertEqual(self.sent(app, gitignore=True), (kept, ""))
        self.assertIn("(.env, a.log, anchored and 2 more)", self.sent(app)[1])
        self.assertEqual(self.sent(top / "dist", gitignore=True), (["a.log"], ""))

    def test_a_folder_lacks_a_manifest(self):
        """EF-1"""
        write(self.folder, {"shop.yaml": manifest(self.folder), "other.yaml": "# This manifest is mine."})
        names, warnings = self.sent(self.folder)
        self.assertEqual(names, ["other.yaml"])
        self.assertIn("a key (shop.yaml)", warnings)

    def test_an_environment_of_an_earlier_release_has_the_defaults(self):
        env = mobula.Env.__new__(mobula.Env)
        vars(env).update(packages=[], lock=None, variables={"MODE": "old"}, folder=None)
        env = pickle.loads(pickle.dumps(env))
        self.assertEqual(get(mobula.task(os.getenv, env=env).remote("MODE")), "old")

    def test_packages_that_cannot_be_installed_give_the_output_of_uv(self):
        env = mobula.Env("greeting==99")
        for ref in [mobula.task(abs, env=env).remote(1), mobula.actor(list, env=env).remote().copy.remote()]:
            self.assertRaisesRegex(mobula.EnvError, "(?s)uv reports:.*greeting", get, ref)

    def test_mistakes_are_refused_where_they_are_made(self):
        self.assertRaises(FileNotFoundError, mobula.Env, lock="missing.lock")
        self.assertRaises(FileNotFoundError, mobula.Env, folder=__file__)
        self.assertRaises(TypeError, mobula.Env, variables={"N": 1})
        self.assertRaises(ValueError, mobula.Env, ["-r", "requirements.txt"])
        self.assertRaises(TypeError, mobula.task, abs, env={"packages": []})
        self.assertRaises(ValueError, mobula.Env, exclude=["*.bin"])
        self.assertRaises(ValueError, mobula.Env, gitignore=True)
        self.assertRaises(ValueError, mobula.Env, keep_installed=True)
        self.assertRaises(ValueError, mobula.Env, folder=".", exclude=["./data"])


class Files(SimpleHTTPRequestHandler):
    """Serves a folder, also as a proxy that answers for every host."""

    def translate_path(self, path):
        return super().translate_path(urlsplit(path).path)

    def log_message(self, *_):
        pass


class Indexes(TestCase):
    def serve_index(self, version, tls=None):
        """Returns the port of an index that has one version of `greeting`."""
        (self.folder / "simple/greeting").mkdir(parents=True)
        wheel(self.folder / "simple/greeting", version)
        server = ThreadingHTTPServer(("127.0.0.1", 0), partial(Files, directory=self.folder))
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return server.server_port

    def certify(self, name, *options):
        """Returns a file with a new key and its certificate."""
        key, certificate = self.folder / f"{name}.key", self.folder / f"{name}.pem"
        command = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256".split()
        files = ["-keyout", key, "-out", certificate]
        subprocess.run([*command, "-subj", f"/CN={name}", *files, *options], check=True, capture_output=True)
        key.write_text(certificate.read_text() + key.read_text())
        return key

    def install(self, **variables):
        source = """
            import mobula
            version = mobula.task(lambda: __import__("greeting").__version__, env=mobula.Env("greeting"))
            print(mobula.get(version.remote()))
        """
        others = {name: it for name, it in os.environ.items() if not name.startswith(("PIP_", "UV_"))}
        others = {name: it for name, it in others.items() if not name.upper().endswith("_PROXY")}
        caches = {name: it for name, it in offline(self.folder).items() if name != "UV_FIND_LINKS"}
        with mock.patch.dict(os.environ, {**others, **caches}, clear=True):
            return self.run_program(source, PIP_CONFIG_FILE=str(self.folder / "pip.conf"), **variables)

    def test_packages_come_from_the_index_of_pip(self):
        index = self.folder / "simple"
        link = '<a href="greeting-6.0-py3-none-any.whl">greeting-6.0-py3-none-any.whl</a>'
        write(index, {"greeting/index.html": link})
        wheel(index / "greeting", "6.0")
        write(self.folder, {"pip.conf": f"[global]\nindex-url = {index.as_uri()}"})
        done = self.install()
        self.assertEqual(done.stdout, "6.0\n", done.stderr)

    def test_an_index_may_have_its_own_authority_and_ask_for_a_certificate(self):
        """EI-3: the authority of pip also counts where the host has named others for `uv`."""
        if not shutil.which("openssl"):
            self.skipTest("needs openssl (apt install openssl)")
        # Since Python 3.13, the server insists that an authority states the use of its key.
        company, other = self.certify("company", "-addext", "keyUsage=keyCertSign"), self.certify("other")
        signed = ["-CA", company, "-CAkey", company, "-addext", "basicConstraints=CA:FALSE"]
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=company)
        tls.verify_mode = ssl.CERT_REQUIRED
        tls.load_cert_chain(self.certify("index", *signed, "-addext", "subjectAltName=IP:127.0.0.1"))
        done = self.install(
            PIP_INDEX_URL=f"https://127.0.0.1:{self.serve_index('8.0', tls)}/simple",
            PIP_CERT=str(company.with_suffix(".pem")),
            PIP_CLIENT_CERT=str(self.certify("node", *signed)),
            SSL_CERT_FILE=str(other.with_suffix(".pem")),
            UV_OFFLINE="0",
        )
        self.assertEqual(done.stdout, "8.0\n", done.stderr)

    def test_packages_come_through_the_proxy_of_pip(self):
        with socket.socket() as refusing:
            refusing.bind(("127.0.0.1", 0))
            index, proxy = f"http://127.0.0.1:{refusing.getsockname()[1]}/simple", self.serve_index("9.0")
            done = self.install(PIP_INDEX_URL=index, PIP_PROXY=f"127.0.0.1:{proxy}", UV_OFFLINE="0")
        self.assertEqual(done.stdout, "9.0\n", done.stderr)

    def test_packages_come_from_the_links_of_pip(self):
        wheel(self.folder, "7.0")
        done = self.install(PIP_FIND_LINKS=". missing", PIP_NO_INDEX="1")
        self.assertEqual(done.stdout, "7.0\n", done.stderr)

    def test_an_error_lacks_the_password_of_an_index(self):
        """EI-2: `uv` quotes a URL whose port is invalid."""
        errors = self.install(PIP_INDEX_URL="http://me:made-up@127.0.0.1:99999/simple").stderr
        self.assertIn("127.0.0.1:99999", errors)
        self.assertNotIn("made-up", errors)


class Code(TestCase):
    def packed(self):
        with redirect_stderr(io.StringIO()) as errors:
            archive = zipfile.ZipFile(io.BytesIO(code_archive.pack_code(self.folder)))
        return sorted(it for it in archive.namelist() if not it.endswith("/")), errors.getvalue()

    def test_only_packages_have_their_data_files_and_none_has_keys(self):
        sent = {"main.py": "", "shop/__init__.py": "", "shop/a-b/c.txt": "", "shop/c.sha256": KEY}
        keys = {"shop/a": KEY, "shop/b": "mobula cluster key 1\n00", "shop/c": f"mobula1:{KEY}"}
        write(self.folder, {**sent, **keys, "rows.csv": "", "data/rows.csv": "", "shop/.env": ""})
        (self.folder / "shop/loop").symlink_to(".")
        names, warnings = self.packed()
        self.assertEqual(names, sorted(sent))
        self.assertIn("a key (shop/a, shop/b, shop/c)", warnings)

    def test_a_package_lacks_a_manifest(self):
        write(self.folder, {"shop/__init__.py": "", "shop/pods.yaml": manifest(self.folder)})
        names, warnings = self.packed()
        self.assertEqual(names, ["shop/__init__.py"])
        self.assertIn("a key (shop/pods.yaml)", warnings)

    def test_data_beyond_the_limit_is_named_and_left_out(self):
        write(self.folder, {"shop/__init__.py": "", "shop/small": "1", "shop/large": ""})
        os.truncate(self.folder / "shop/large", code_archive.CODE_BYTES_MAX)
        names, warnings = self.packed()
        self.assertEqual(names, ["shop/__init__.py", "shop/small"])
        self.assertIn("(shop/large)", warnings)

    def test_a_package_opens_a_file_beside_itself_and_a_kill_leaves_no_copy(self):
        write(self.folder, {"code/shop/__init__.py": "", "code/shop/name.txt": "north"})
        source = """
            import os, mobula

            def beside():
                folder = __import__("shop").__path__[0]
                return folder, open(f"{folder}/name.txt").read()

            mobula.init(cpus=1, code="code")
            print(*mobula.get(mobula.task(beside).remote()), flush=True)
            mobula.get(mobula.task(lambda: os.kill(os.getpid(), 9), retries=0).remote())
        """
        folder, name = self.run_program(source).stdout.split()
        self.assertEqual(name, "north")
        eventually(lambda: not os.path.exists(folder))


class Jobs(TestCase):
    def test_the_flags_of_a_job_choose_its_files_and_keep_the_packages_of_the_node(self):
        cluster, project = Launched(self.folder, self.addCleanup, nodes=1), self.folder / "project"
        write(project, {".gitignore": ".env", ".env": "", "data.bin": ""})
        submit = ["mobula", "submit", f"--folder={project}"]
        self.assertIn("(.env): leave it out with --gitignore", cluster.run(*submit, "true")[1])
        self.assertNotIn(".env", cluster.run(*submit, "--no-gitignore", "true")[1])
        flags = ["--gitignore", "--exclude=*.bin", "--keep-installed", "--package", wheel(self.folder, "1")]
        program = ["python", "-c", "import greeting, numpy, os; print(*os.listdir())"]
        self.assertEqual(cluster.run(*submit, *flags, "--", *program)[0], ".gitignore\n")
        for flag in ("--exclude=x", "--gitignore", "--keep-installed"):
            cluster.run("mobula", "submit", flag, "true", status=2)
