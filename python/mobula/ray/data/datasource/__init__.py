"""The classes with which a program reads and writes formats of its own, and describes partitions."""

from ..._missing import getattr_of
from .datasink import Datasink, WriteResult
from .datasource import Datasource, ReadTask
from .file_based_datasource import FileBasedDatasource, FileShuffleConfig
from .file_datasink import BlockBasedFileDatasink, FilenameProvider, RowBasedFileDatasink, SaveMode
from .partitioning import Partitioning, PartitionStyle, PathPartitionFilter, PathPartitionParser

__all__ = [
    "BlockBasedFileDatasink",
    "Datasink",
    "Datasource",
    "FileBasedDatasource",
    "FileShuffleConfig",
    "FilenameProvider",
    "PartitionStyle",
    "Partitioning",
    "PathPartitionFilter",
    "PathPartitionParser",
    "ReadTask",
    "RowBasedFileDatasink",
    "SaveMode",
    "WriteResult",
]

__getattr__ = getattr_of(__name__)
