"""Imports an app whose libraries may be missing."""

import os
import unittest
from importlib import import_module
from unittest.mock import patch

import skips
from mobula._durable import apps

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
