"""Connects other libraries to Tune."""

from ..._missing import getattr_of

__getattr__ = getattr_of(__name__)
