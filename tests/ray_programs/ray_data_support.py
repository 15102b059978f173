"""A plugin of pytest that lets the tests of Ray Data 2.45 run on `mobula.ray`, and on a later Ray.

The tests keep their own fixtures, except those that need Ray's internals. Each name that a file imports at
its top and that is absent becomes a placeholder, which fails the tests that use it.
"""

import ast
import copy
import os
import sys
from contextlib import suppress
from functools import cache
from importlib.util import module_from_spec, spec_from_file_location
from itertools import groupby
from pathlib import Path
from types import ModuleType

import cloudpickle
import pyarrow
import pytest
import ray
import ray_support
from packaging.version import Version
from ray_support import fixture_of, module_at, started_cluster, started_node

# The files that the tests import from their own folder.
SHARED_FILES = ["conftest", "util", "mock_http_server", "test_partitioning", "test_util"]
# Tests that need one of these libraries, or a fixture whose name begins so, do not run.
LIBRARIES = {"snappy", "tensorflow", "torch", "torchvision"}
SERVERS = ("s3_", "http_")
HELPERS = {
    "fsspec.implementations.http": {"HTTPFileSystem": None},
    "ray._private.arrow_utils": {"get_pyarrow_version": lambda: Version(pyarrow.__version__)},
    "ray._private.test_utils": {
        "run_string_as_driver": ray_support.run_string_as_driver,
        "wait_for_condition": ray_support.wait_for_condition,
    },
    "ray.data.datasource.path_util": {"_unwrap_protocol": lambda path: path},
    "ray.data.tests.mock_server": {},
    "ray.tests.conftest": {"_ray_start": started_node, "wait_for_condition": ray_support.wait_for_condition},
    "ray.util.debug": {"reset_log_once": lambda: None},
}
REPLACED = {"fsspec.implementations.http", "ray.data.tests.mock_server", "ray.tests.conftest"}
STAND_INS = {name for helpers in HELPERS.values() for name in helpers}
# These have stand-ins below. The last two choose among algorithms of Ray that must give the same result.
FIXTURES = [
    "restore_data_context",
    "log_internal_stack_trace_to_stdout",
    "configure_shuffle_method",
    "use_polars",
]


class Absent(type):
    """While files are imported, a placeholder serves as a base class, a constant or a function."""

    def __call__(cls, *args, **kwargs):
        if "PYTEST_CURRENT_TEST" in os.environ:
            raise NotImplementedError(f"the test needs `{cls.path}`")
        return cls

    def __getattr__(cls, name):
        if name.startswith("_") or name == "pytestmark":
            raise AttributeError(name)
        return cls()

    def __getitem__(cls, key):
        return cls()

    def __iter__(cls):
        return iter([cls()])


def pytest_configure(config):
    sys.modules.update({name: Absent(name, (), {"path": name}) for name in LIBRARIES})
    for path, helpers in HELPERS.items():
        module = sys.modules[path] = ModuleType(path) if path in REPLACED else module_at(path)
        vars(module).update({**helpers, **vars(module)})
    for file in [*config.args, *(config.rootpath / f"{it}.py" for it in SHARED_FILES)]:
        for statement in parsed(file).body:
            supply(statement)
    for name in SHARED_FILES:
        load(config.rootpath / f"{name}.py")
    examples = config.rootpath.parent / "examples/data"
    for name in (it for it in ray.data.__all__ if it.startswith("read_")):
        setattr(ray.data, name, with_examples(getattr(ray.data, name), examples))


def pytest_collection_finish():
    """Other code takes a library in `sys.modules` for a real one."""
    for name in LIBRARIES:
        del sys.modules[name]


def with_examples(reader, folder):
    """Lets a reader find the files `example://NAME`, which only Ray's source has."""

    def found(path):
        if isinstance(path, list):
            return [found(it) for it in path]
        return path.replace("example://", f"{folder}/") if isinstance(path, str) else path

    return lambda *args, **options: reader(*map(found, args), **{it: found(options[it]) for it in options})


def load(file):
    spec = spec_from_file_location(f"ray.data.tests.{file.stem}", file)
    module = sys.modules[spec.name] = module_from_spec(spec)
    spec.loader.exec_module(module)
    for name in FIXTURES:
        vars(module).pop(name, None)


def supply(statement):
    """Makes an import succeed."""
    if isinstance(statement, ast.ImportFrom) and statement.module.partition(".")[0] == "ray":
        if not statement.module.startswith("ray.data.tests"):
            for name in {it.name for it in statement.names} - {"*"}:
                if not hasattr(module := module_at(statement.module), name):
                    setattr(module, name, Absent(name, (), {"path": f"{statement.module}.{name}"}))


def pytest_collection_modifyitems(config, items):
    """Keeps the applicable functions, and of each only its first and its last variant."""
    kept = [it for it in items if not needs_server(it) and not needs_internals(it)]
    variants = [list(them) for _, them in groupby(kept, lambda it: it.nodeid.partition("[")[0])]
    left_out = len({it.nodeid.partition("[")[0] for it in items}) - len(variants)
    print(f"\n{left_out} functions need Ray's internals, a server or another library")
    items[:] = [item for them in variants for item in dict.fromkeys([them[0], them[-1]])]


def needs_server(item):
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else []
    lazy_fixtures = [it.name for it in parameters if type(it).__name__ == "LazyFixtureWrapper"]
    return any(name.startswith(SERVERS) for name in [*item.fixturenames, *lazy_fixtures])


def needs_internals(item):
    """Whether the test, or anything of its file or among its fixtures that it names, has a private name."""
    definitions = {**definitions_of(item.path.with_name("conftest.py")), **definitions_of(item.path)}
    seen, pending = {*FIXTURES}, [item.originalname]
    definitions[item.originalname] = definition_of(item)
    while pending:
        if (name := pending.pop()) in definitions and name not in seen:
            seen.add(name)
            for node in ast.walk(definitions[name]):
                if is_internal(node):
                    return True
                pending += [getattr(node, "id", None), getattr(node, "arg", None)]
    return False


def is_internal(node):
    if isinstance(node, ast.Attribute):
        return is_private(node.attr) and getattr(node.value, "id", None) != "self"
    if isinstance(node, ast.ImportFrom):
        paths = [f"{node.module}.{it.name}" for it in node.names if it.name not in STAND_INS]
    else:
        paths = [it.name for it in node.names] if isinstance(node, ast.Import) else []
    return any(is_private(part) or part in LIBRARIES for path in paths for part in path.split("."))


def is_private(name):
    return name.startswith("_") and not name.endswith("__")


def definition_of(item):
    owner = definitions_of(item.path)[item.cls.__name__ if item.cls else item.originalname]
    return next(it for it in ast.walk(owner) if getattr(it, "name", None) == item.originalname)


@cache
def definitions_of(file):
    """Maps the names at the top of a file to their functions, classes and imports."""
    found = {}
    for statement in parsed(file).body:
        if isinstance(statement, (ast.Import, ast.ImportFrom)):
            for alias in statement.names:
                single = found[alias.asname or alias.name] = copy.copy(statement)
                single.names = [alias]
        elif hasattr(statement, "name"):
            found[statement.name] = statement
    return found


@cache
def parsed(file):
    return ast.parse(Path(file).read_text())


@pytest.fixture(scope="module", autouse=True)
def own_process(request):
    """Ray runs each file in a process of its own. Workers can import none of these modules."""
    shared = [it for name, it in sys.modules.items() if name.startswith("ray.data.tests.")]
    for module in [request.module, ray_support, sys.modules[__name__], *shared]:
        cloudpickle.register_pickle_by_value(module)
        # Ray has a copy of cloudpickle.
        with suppress(AttributeError):
            ray.cloudpickle.register_pickle_by_value(module)
    yield
    ray.shutdown()


@pytest.fixture(autouse=True)
def restore_data_context():
    context = ray.data.DataContext.get_current()
    settings = copy.deepcopy(vars(context))
    yield
    # The test may have replaced it.
    for changed in [context, ray.data.DataContext.get_current()]:
        vars(changed).clear()
        vars(changed).update(settings)


configure_shuffle_method, use_polars, propagate_logs = (
    pytest.fixture(ray_support.unused, name=it)
    for it in ("configure_shuffle_method", "use_polars", "propagate_logs")
)
shutdown_only = ray_support.shutdown_only
ray_start_regular = ray_support.ray_start_regular
ray_start_regular_shared = ray_support.ray_start_regular_shared
ray_start_regular_shared_2_cpus = fixture_of(started_node, "module", num_cpus=2)
ray_start_10_cpus_shared = fixture_of(started_node, "module", num_cpus=10)
ray_start_cluster = fixture_of(started_cluster)
ray_start_cluster_enabled = fixture_of(started_cluster)
