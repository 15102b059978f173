"""Imports an app whose libraries may be missing, and looks into its runs."""

import json
import os
import subprocess
import unittest
from importlib import import_module
from unittest.mock import patch

import skips
from mobula._durable import apps
from mobula._runtime.driver import find_binary

# Nodes and their workers inherit these.
OFFLINE = {
    "LANGSMITH_TRACING": "false",
    "LANGSMITH_TRACING_V2": "false",
    "LANGCHAIN_TRACING_V2": "false",
    "OTEL_SDK_DISABLED": "true",
    "no_proxy": "*",
}


def load(app, *libraries):
    """For `setUpModule`. The nodes of that module import only this app, and those of others do not."""
    skips.require(*libraries)
    for table in apps.workflows, apps.entities:
        alone = patch.dict(table, clear=True)
        alone.start()
        unittest.addModuleCleanup(alone.stop)
    variables = patch.dict(os.environ, OFFLINE)
    variables.start()
    unittest.addModuleCleanup(variables.stop)
    return import_module(app)


def used(journal, run):
    command = [find_binary(), "flows", f"--journal={journal}", "--json", "show", run.id]
    return json.loads(subprocess.check_output(command))["used"]


def streamed(run):
    """The items that a reader keeps."""
    events = list(run.read())
    failed = {event.writer for event in events if event.type == "retry"}
    return [event.value for event in events if event.type == "item" and event.writer not in failed]
