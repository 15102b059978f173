"""Mobula's side of `stream_keys`. The arguments are a file of payments and a folder for the results."""

import sys
from time import monotonic

from mobula import streams

file, folder = sys.argv[1:]
start = monotonic()
days = streams.json_lines(file).time("time").group_by("card").tumbling(86_400)
totals = days.aggregate(n=streams.count(), total=streams.sum_of("cents"), most=streams.max_of("cents"))
totals.write(streams.json_lines(folder)).run()
print(monotonic() - start)
