"""A private PostgreSQL server that listens on a Unix socket."""

import os
import shutil
import subprocess
import tempfile
import unittest
from glob import glob

import skips

# PostgreSQL refuses to run as root.
NOBODY = 65_534
PATH = os.pathsep.join([*glob("/usr/lib/postgresql/*/bin"), os.environ["PATH"]])


def start(add_cleanup):
    """Returns the URL of an empty database, or skips the test if PostgreSQL is not installed."""
    if not shutil.which("initdb", path=PATH):
        raise unittest.SkipTest(skips.POSTGRES)
    folder = tempfile.mkdtemp()
    add_cleanup(shutil.rmtree, folder)
    options = {"cwd": folder, "env": {"PATH": PATH, "PGDATA": "data"}, "check": True}
    if os.geteuid() == 0:
        os.chown(folder, NOBODY, NOBODY)
        options.update(user=NOBODY, group=NOBODY)

    def run(*command):
        subprocess.run(command, stdout=subprocess.DEVNULL, **options)

    run("initdb", "--no-sync", "--no-locale", "--auth=trust", "--encoding=UTF8", "--username=test")
    run("pg_ctl", "start", "--log=log", f"--options=-c listen_addresses= -k {folder}")
    add_cleanup(run, "pg_ctl", "stop", "--mode=immediate")
    return f"postgresql:///postgres?user=test&host={folder}"


def copy(url, name):
    """Copies the database, which nobody may be using, and returns the URL of the copy."""
    command = ["createdb", f"--maintenance-db={url}", "--template=postgres", name]
    subprocess.run(command, env={"PATH": PATH}, check=True)
    return url.replace("/postgres?", f"/{name}?")
