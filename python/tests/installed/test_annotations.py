"""Annotations may name types that only type checkers import.

Python 3.14 allows that in any module. Earlier versions run the same programs with the future import.
"""

import subprocess
import sys
import textwrap

import skips

from support import PATIENCE_S, TestCase

FUTURE = "from __future__ import annotations" if sys.version_info < (3, 14) else ""
PREAMBLE = f"""{FUTURE}
import abc, functools, json, os
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, NamedTuple, Optional, TypedDict

import mobula

if TYPE_CHECKING:
    from decimal import Decimal

def refusal(call, *args):
    try:
        call(*args)
    except TypeError as error:
        return error
"""
UNKNOWN = "(name 'Decimal' is not defined): define or import it at the top of the module"


class Programs(TestCase):
    def check(self, source, *expected):
        """Runs a script, and compares the lines that it prints."""
        (self.folder / "program.py").write_text(PREAMBLE + textwrap.dedent(source))
        options = {"cwd": self.folder, "text": True, "timeout": PATIENCE_S}
        run = subprocess.run([sys.executable, "program.py"], capture_output=True, **options)
        self.assertEqual((run.returncode, run.stdout.splitlines()), (0, list(expected)), run.stderr)

    def test_tasks_take_such_functions_values_and_exceptions(self):
        source = """
            @dataclass
            class Price:
                amount: Decimal
                before: Optional[Price] = None

            class Pair(NamedTuple):
                left: Decimal
                right: int

            class Row(TypedDict):
                amount: Decimal
                count: int

            class Refused(Exception):
                def __init__(self, amount: Decimal):
                    super().__init__(amount)

            def logged(function):
                @functools.wraps(function)
                def call(*args, **kwargs):
                    return function(*args, **kwargs)
                return call

            @logged
            def power(base: Decimal, times: int = 3, *, start: list[Decimal] = (1,)) -> Decimal:
                return base * power(base, times - 1) if times else start[0]

            @mobula.task
            def cube(price: Price, pair: Pair, unused: os.stat_result[int] = None) -> Decimal:
                if price.amount < 0:
                    raise Refused(price.amount)
                return Price(power(price.amount) + pair.left, price), list(Row.__annotations__)

            print(*mobula.get(cube.remote(Price(2), Pair(1, 0))))
            print(refusal(cube.remote))
            try:
                mobula.get(cube.remote(Price(-1), Pair(1, 0)))
            except Refused as error:
                print(error.args)
        """
        self.check(
            source,
            "Price(amount=9, before=Price(amount=2, before=None)) ['amount', 'count']",
            "cube(): missing a required argument: 'price'",
            "(-1,)",
        )

    def test_a_class_keeps_its_annotations_without_sending_what_they_name(self):
        source = """
            import threading

            class Client:
                lock = threading.Lock()

            class Settings:
                client: Client
                limit: Decimal

            print(mobula.get(mobula.task(lambda: Settings.__annotations__).remote()))
        """
        self.check(source, "{'client': 'Client', 'limit': 'Decimal'}")

    def test_a_class_that_has_been_to_a_task_still_has_its_types(self):
        source = """
            class Settings:
                port: int

            mobula.get(mobula.task(lambda: Settings()).remote())
            print(Settings.__annotations__)
        """
        # Older versions run these programs with `from __future__ import annotations`.
        self.check(source, str({"port": int if sys.version_info >= (3, 14) else "int"}))

    def test_actors_and_keyed_actors_keep_their_state(self):
        source = """
            @dataclass
            class Entry:
                amount: Decimal

            @mobula.actor(restarts=1)
            class Till(abc.ABC):
                entries: list[Decimal]

                def __init__(self, key: str, first: Decimal = 0):
                    self.entries = [Entry(first)]

                @mobula.stored
                def add(self, amount: Decimal, other: Till | None = None) -> Decimal:
                    self.entries.append(Entry(amount))
                    return sum(it.amount for it in self.entries)

            @mobula.task
            def open_till(amount: Decimal) -> Decimal:
                return mobula.get(Till.remote("", amount).add.remote(1))

            till = Till.remote("", 1)
            mobula.get(till.add.remote(2))
            mobula.kill(till, restart=True)
            print(mobula.get([till.add.remote(4), Till.keyed("anna").add.remote(5), open_till.remote(8)]))
        """
        self.check(source, "[7, 5, 9]")

    def test_workflows_and_entities_need_only_the_types_of_what_they_store(self):
        source = """
            if TYPE_CHECKING:
                from mobula import Flow

            @dataclass
            class Claim:
                cents: int

            @dataclass
            class Vague:
                amount: Decimal

            def double(claim: Claim, rate: Decimal = None) -> Claim:
                return Claim(2 * claim.cents)

            @mobula.entity("account")
            class Account:
                cents: int = 0

                def deposit(self, claim: Claim) -> int:
                    self.cents += self._rounded(claim.cents)
                    return self.cents

                def _rounded(self, amount: Decimal) -> Decimal:
                    return round(amount)

            @mobula.workflow("refund/1")
            async def refund(flow: Flow, claim: Claim) -> Claim:
                return await flow.step(double, claim)

            async def by_parameter(flow: Flow, amount: Decimal) -> None: ...

            async def by_field(flow: Flow, vague: Vague) -> None: ...

            if __name__ == "__main__":
                mobula.init(journal="journal.db")
                print(refund.start("first", Claim(2)).result(), Account.at("anna").deposit(Claim(3)))
                print(refusal(lambda: mobula.workflow("a/1")(by_parameter).start("a", 1)))
                print(refusal(lambda: mobula.workflow("b/1")(by_field).start("b", Vague(1))))
        """
        self.check(
            source,
            "Claim(cents=4) 3",
            f"a type of `by_parameter` is unknown {UNKNOWN}",
            f"the input of 'b/1' cannot be stored: Vague has a field of an unknown type {UNKNOWN}",
        )

    def test_a_service_checks_the_parameters_whose_types_it_knows(self):
        source = """
            from urllib.error import HTTPError
            from urllib.request import urlopen

            Count = int

            class Shop:
                def __init__(self, fee: Decimal):
                    self.fee = fee

                async def total(self, prices: list[Decimal], count: Count) -> Decimal:
                    return await self._sum(count * sum(prices))

                @mobula.serving.coalesced(max=2, wait=0)
                async def _sum(self, amounts: list[Decimal]) -> list[Decimal]:
                    return [it + self.fee for it in amounts]

            with mobula.serving.start(Shop, args=[1], listen=0) as shop:
                for count in 2, "many":
                    try:
                        data = json.dumps({"prices": [3, 4], "count": count}).encode()
                        print(json.load(urlopen(f"{shop.url}/total", data)))
                    except HTTPError as error:
                        print(error.code)
        """
        self.check(source, "15", "422")

    @skips.unless_installed("pydantic")
    def test_a_deployment_refuses_a_parameter_that_it_could_not_check(self):
        source = """
            from pydantic import AfterValidator
            from mobula._serving.typed import TypedEndpoint

            def known(count: Annotated[int, AfterValidator(lambda it: it + 1)]) -> Decimal: ...

            def unknown(prices: list[Decimal]) -> int: ...

            print(TypedEndpoint(known).converted("count", "4"))
            print(refusal(TypedEndpoint, unknown))
        """
        self.check(source, "5", f"the type of `prices` of `unknown` is unknown {UNKNOWN}")

    def test_sweeps_and_training_call_such_functions(self):
        source = """
            def objective(params: dict[str, Decimal]) -> Decimal:
                return abs(params["rate"] - 2)

            def train(me: mobula.train.Worker, target: Decimal) -> Decimal:
                me.report(0, state=target + 1)

            print(mobula.sweep(objective, {"rate": [1, 2, 3]}).best.params)
            print(mobula.train.run(train, args=[3], workers=1).state())
        """
        self.check(source, "{'rate': 2}", "4")

    @skips.unless_installed("pyarrow")
    def test_pipelines_have_such_stages(self):
        source = """
            @dataclass
            class Tax:
                rate: Decimal = 2

                def __call__(self, batch: dict[str, Decimal]) -> dict[str, Decimal]:
                    return {"n": [self.rate * it for it in batch["n"].to_pylist()]}

            def add(row: dict[str, Decimal]) -> dict[str, Decimal]:
                return {"n": row["n"] + 1}

            print(mobula.from_items([{"n": 1}]).map_rows(add).ask(Tax).to_arrow().to_pylist())
        """
        self.check(source, "[{'n': 4}]")

    @skips.unless_installed("pyarrow")
    def test_a_job_continues_with_the_version_that_earlier_releases_gave_an_annotated_class(self):
        source = """
            from unittest import mock
            from mobula._runtime.version import version_of

            class Tax:
                rate: Decimal = 2

                def __call__(self, batch):
                    return batch

            mobula.from_items([{"n": 1}]).write_parquet("in")
            job = mobula.read_parquet("in").ask(Tax)
            with mock.patch("mobula._data.described.version_of_stage", lambda code, **_: version_of(code)):
                print(job.write_parquet("out").pieces_written)
            print(job.write_parquet("out").pieces_written)
        """
        self.check(source, "1", "0")

    def test_the_version_of_a_dataclass_follows_its_code_and_not_the_rest_of_the_script(self):
        source = """
            from mobula._runtime.version import version_of

            @dataclass
            class Tax:
                rate: Decimal

                def of(self, amount: Decimal) -> Decimal:
                    return amount * self.rate * SCALE

            SCALE = 1
            first = version_of(Tax)
            unrelated = 1
            print(version_of(Tax) == first)
            SCALE = 2
            print(version_of(Tax) == first)
        """
        self.check(source, "True", "False")

    def test_streams_need_only_the_types_of_events_and_states(self):
        source = """
            from mobula import streams

            @dataclass
            class Sale:
                shop: str
                cents: int

            @dataclass
            class Total:
                cents: int = 0

                def handle(self, sale: Sale, ctx: streams.Context[Decimal]) -> Decimal:
                    self.cents += sale.cents
                    ctx.emit(self.cents)

            @dataclass
            class Vague:
                amount: Decimal = 0

                def handle(self, sale, ctx): ...

            def double(cents: Decimal) -> Decimal:
                return 2 * cents

            def show(effects: list[Decimal]) -> None:
                for effect in effects:
                    print(effect.value)

            with open("sales.jsonl", "w") as file:
                file.write('{"shop": "a", "cents": 1}\\n{"shop": "a", "cents": 2}\\n')
            sales = streams.json_lines("sales.jsonl")
            sales.typed(Sale).by("shop", Total).map(double).write(streams.call(show)).run()
            print(refusal(sales.typed, Vague))
            print(refusal(sales.by, "shop", Vague))
        """
        refused = f"Vague has a field of an unknown type {UNKNOWN}"
        self.check(source, "2", "6", refused, refused)

    @skips.unless_installed("pydantic_ai")
    def test_an_agent_has_such_dependencies(self):
        source = """
            os.environ["PYDANTIC_AI_NO_BANNER"] = "1"

            from mobula.agents.pydantic_ai import MobulaDurability
            from pydantic_ai import Agent, RunContext

            if TYPE_CHECKING:
                from mobula import Flow

            @dataclass
            class Bank:
                rate: Decimal

            agent = Agent("test", name="clerk", deps_type=Bank, capabilities=[MobulaDurability()])

            @agent.tool
            def rate(ctx: RunContext[Bank]) -> int:
                return ctx.deps.rate

            @mobula.workflow("support/1")
            async def support(flow: Flow, question: str) -> str:
                return (await agent.run(question, deps=Bank(3))).output

            if __name__ == "__main__":
                mobula.init(journal="journal.db")
                print(support.start("first", "What is the rate?").result())
        """
        self.check(source, '{"rate":3}')

    @skips.unless_installed("mcp")
    def test_mcp_needs_only_the_types_of_the_methods_that_it_offers(self):
        source = """
            @mobula.actor
            class Till:
                def count(self, coins: int) -> int: ...

                def add(self, amount: Decimal) -> int: ...

            print(mobula.mcp.offer(Till, methods=["count"]))
            print(refusal(mobula.mcp.offer, Till))
        """
        self.check(source, "Offer(Till_count)", f"a type of `add` is unknown {UNKNOWN}")

    @skips.unless_installed("fastapi", "uvicorn")
    def test_programs_for_ray_have_such_functions_and_classes(self):
        source = """
            import mobula.ray as ray
            from mobula.ray import serve

            @ray.remote
            def double(amount: Decimal) -> Decimal:
                return 2 * amount

            @ray.remote
            class Till:
                fee: Decimal = 1

                def add(self, amount: Decimal) -> Decimal:
                    return ray.get(double.remote(amount)) + self.fee

            @serve.deployment
            class Shop:
                def __call__(self, amount: Decimal) -> Decimal:
                    return amount + 1

            def objective(config: dict[str, Decimal]) -> dict[str, Decimal]:
                return {"loss": config["rate"]}

            ray.init(num_cpus=2)
            serve.start({"port": 0})
            print(ray.get(Till.remote().add.remote(2)))
            print(ray.cloudpickle.loads(ray.cloudpickle.dumps(objective))({"rate": 1}))
            print(serve.run(Shop.bind(), route_prefix=None).remote(2).result())
        """
        self.check(source, "5", "{'loss': 1}", "3")
