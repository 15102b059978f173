"""A task, a pipeline and a service. Run it beside `mobula run -n 3 -- mobula node`, or on its own."""

from pathlib import Path

import mobula


@mobula.task
def square(n: int) -> int:
    return n * n


class Scorer:
    def score(self, text: str) -> int:
        return len(text)


print(mobula.get([square.remote(n) for n in range(4)]))
Path("numbers.csv").write_text("n\n" + "".join(f"{n}\n" for n in range(1000)))
doubled = mobula.read_csv("numbers.csv").map(lambda table: {"twice": [2 * n for n in table["n"].to_pylist()]})
print(doubled.write_parquet("doubled"))
service = mobula.serving.start(Scorer, replicas=(1, 3), listen=0)
print(service.url)  # curl URL/score -d '{"text": "hello"}'
service.wait()
