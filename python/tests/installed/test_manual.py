"""A test for each page of the manual, which runs its examples as `manual/README.md` describes."""

import re
import unittest

import manual
from manual import pages
from support import REPOSITORY


class Pages(unittest.TestCase):
    pass


def add_test(page):
    def test(self):
        manual.run(page)

    setattr(Pages, "test_" + re.sub(r"\W", "_", str(page.with_suffix(""))), test)


for path in pages.find():
    add_test(path.relative_to(REPOSITORY))
