"""Ray Data's most used calls, on Mobula's tasks and actors. `docs/reference/ray-data.md` is the manual."""

import logging.config  # noqa: F401  Programs use it without an import, since Ray has loaded it.
from importlib.util import find_spec
from typing import Any

from .._missing import getattr_of

__all__ = [
    "ActorPoolStrategy",
    "BlockBasedFileDatasink",
    "DataContext",
    "DataIterator",
    "Dataset",
    "DatasetContext",
    "DatasetIterator",
    "Datasink",
    "Datasource",
    "ExecutionOptions",
    "ExecutionResources",
    "FileShuffleConfig",
    "ReadTask",
    "RowBasedFileDatasink",
    "SaveMode",
    "Schema",
    "TaskPoolStrategy",
    "from_arrow",
    "from_arrow_refs",
    "from_blocks",
    "from_huggingface",
    "from_items",
    "from_numpy",
    "from_numpy_refs",
    "from_pandas",
    "from_pandas_refs",
    "range",
    "range_tensor",
    "read_binary_files",
    "read_csv",
    "read_datasource",
    "read_images",
    "read_json",
    "read_numpy",
    "read_parquet",
    "read_text",
]

if find_spec("numpy") and find_spec("pyarrow"):
    from ._readers import (
        from_arrow,
        from_arrow_refs,
        from_blocks,
        from_huggingface,
        from_items,
        from_numpy,
        from_numpy_refs,
        from_pandas,
        from_pandas_refs,
        range,
        range_tensor,
        read_binary_files,
        read_csv,
        read_datasource,
        read_images,
        read_json,
        read_numpy,
        read_parquet,
        read_text,
    )
    from ._stages import ActorPoolStrategy, TaskPoolStrategy
    from .context import DataContext, ExecutionOptions, ExecutionResources
    from .dataset import Dataset, Schema
    from .datasource import (
        BlockBasedFileDatasink,
        Datasink,
        Datasource,
        FileShuffleConfig,
        ReadTask,
        RowBasedFileDatasink,
        SaveMode,
    )
    from .iterator import DataIterator

    DatasetContext, DatasetIterator = DataContext, DataIterator

    __getattr__ = getattr_of(__name__)
else:

    def __getattr__(name: str) -> Any:
        """Modin imports a name from here at its start, so only a call fails."""

        def refuse(*args: Any, **kwargs: Any) -> None:
            raise ModuleNotFoundError("`ray.data` needs two packages: run `pip install numpy pyarrow`")

        return refuse if name in __all__ else getattr_of(__name__)(name)
