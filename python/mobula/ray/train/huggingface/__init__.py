"""Training with the libraries of Hugging Face."""

from ..._missing import getattr_of

__getattr__ = getattr_of(__name__)
