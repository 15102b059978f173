"""The agents of Pydantic AI that the tests run."""

import asyncio
import json
import sys
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from unittest import mock

import mobula
import pydantic
from agents_comparison import PHOTO, Garbled, Receipt, client_at
from agents_model import note, switch_off_telemetry
from agents_values import VALUES

switch_off_telemetry()

import pydantic_ai  # noqa: E402
from mobula._durable.flow import current_flow  # noqa: E402
from mobula.agents.pydantic_ai import MobulaDurability, output_options  # noqa: E402
from pydantic_ai import Agent, ExternalToolset, ModelResponse, RunContext, TextPart, Tool, toolsets  # noqa: E402
from pydantic_ai.capabilities import Hooks, ModelFallback  # noqa: E402
from pydantic_ai.models.fallback import FallbackModel  # noqa: E402
from pydantic_ai.models.function import FunctionModel  # noqa: E402
from pydantic_ai.models.openai import OpenAIChatModel, OpenAIResponsesModel  # noqa: E402
from pydantic_ai.providers.openai import OpenAIProvider  # noqa: E402

deploys = []


@dataclass
class Job:
    case: str
    folder: str
    url: str
    script: str
    options: dict
    cart: list[str] = field(default_factory=list)
    count: int = 0


def look(ctx: RunContext[Job], name: str) -> str:
    return note(ctx.deps.folder, name)


def pay(ctx: RunContext[Job]) -> str:
    return note(ctx.deps.folder, "pay")


async def bulk() -> str:
    return "x" * 100_000


async def explode() -> str:
    raise mobula.Fatal("broken")


async def delegate(ctx: RunContext[Job], input: str) -> str:
    return (await agent_for(ctx.deps, name="helper").run(input, deps=ctx.deps)).output


async def put(ctx: RunContext[Job], name: str) -> str:
    ctx.deps.cart.append(name)
    await asyncio.sleep(0)
    ctx.deps.count += 1
    return name


async def consult(ctx: RunContext[Job], input: str) -> str:
    """Runs an agent that knows nothing of Mobula."""
    return (await Agent(model_at(ctx.deps.url)).run(input, usage=ctx.usage)).output


async def transfer(ctx: RunContext[Job], then: str) -> Receipt:
    if then == "decline":
        raise pydantic_ai.ModelRetry("declined")
    note(ctx.deps.folder, "pay")
    if then == "raise":
        raise TimeoutError("the bank has not answered")
    if then == "garble":
        return Garbled()
    if then == "hang":
        await asyncio.Event().wait()
    if then == "dawdle":
        await asyncio.to_thread(note, ctx.deps.folder, "bank")
    return pydantic.TypeAdapter(Receipt).validate_python({"cents": "many" if then == "misread" else 5})


ONCE = {"mobula": {"once": True}}
TOOLS = [
    look,
    put,
    consult,
    Tool(transfer, metadata=ONCE),
    Tool(transfer, name="hurry", metadata=ONCE, timeout=1),
    Tool(delegate, name="entrust"),
    bulk,
    explode,
    Tool(pay, metadata=ONCE),
    Tool(delegate, metadata={"mobula": False}),
]


@cache
def provider_at(url):
    """The client would retry, if the adapter let it."""
    return OpenAIProvider(openai_client=client_at(url))


def model_at(url, kind=OpenAIChatModel, **options):
    return kind("scripted", provider=provider_at(url), **options)


def agent_for(job, *, name="clerk", capabilities=(), models=None, **parts):
    options = {key: mobula.Queue(it, 1) if key == "queue" else it for key, it in job.options.items()}
    capabilities = [*capabilities, MobulaDurability(models=models, **options)]
    parts = {"tools": TOOLS, "model": model_at(job.url), **parts}
    # Pydantic AI would call this plain function in a thread.
    parts["instructions"] = lambda: "Follow the script."
    return Agent(name=name, deps_type=Job, capabilities=capabilities, **parts)


@mobula.workflow("agents.pydantic/1")
async def support(flow: mobula.Flow, job: Job) -> str:
    try:
        return await globals()[job.case](job)
    except mobula.OverBudget:
        return "over budget"


async def plain(job, **parts):
    return (await agent_for(job, **parts).run(job.script, deps=job)).output


async def limited(job):
    return await plain(job, model_settings={"max_tokens": 7})


async def with_responses(job):
    return await plain(job, model=model_at(job.url, OpenAIResponsesModel))


async def with_output_type(job):
    return await plain(job, output_type=pydantic_ai.PromptedOutput(Receipt))


async def with_photo(job):
    photo = pydantic_ai.BinaryContent(PHOTO, media_type="image/png")
    return (await agent_for(job).run([job.script, photo], deps=job)).output


async def with_one_turn(job):
    limits = pydantic_ai.UsageLimits(request_limit=1)
    return (await agent_for(job).run(job.script, deps=job, usage_limits=limits)).output


async def with_usage(job):
    return str((await agent_for(job).run(job.script, deps=job)).usage.requests)


async def with_deploy(job):
    """The agent gains an MCP server while the run waits."""
    await (with_mcp if deploys else plain)(job)
    deploys.append(job)
    return await current_flow().signal("approved", str)


async def with_approval_of_the_cart(job):
    await plain(job)
    await current_flow().signal("approved")
    return f"{sorted(job.cart)} {job.count}"


class Books(pydantic.BaseModel):
    receipts: list[Receipt] = []
    total: int = 0
    _calls: int = 0


async def with_model_as_deps(job):
    def book(ctx: RunContext[Books]) -> None:
        ctx.deps.receipts.append(Receipt(5))
        ctx.deps.total += 5
        ctx.deps._calls += 1

    await agent_for(job, tools=[book]).run(job.script, deps=(books := Books()))
    return f"{books.receipts} {books._calls} {list(books.model_fields_set)}"


async def with_judge(job):
    def is_short(response: ModelResponse) -> bool:
        return response.finish_reason == "length"

    first = model_at(job.url, settings={"max_tokens": 2})
    return await plain(job, model=FallbackModel(first, model_at(job.url), fallback_on=is_short))


async def with_spare(job):
    return await plain(job, model=FallbackModel(model_at(job.url), model_at(job.url)))


async def with_impatient_hook(job):
    """The bank answers only after the time of the hook is up."""
    hooks, tasks = Hooks(), []

    async def release():
        await asyncio.sleep(0.1)
        await current_flow().step(Path(job.folder, "hold bank").unlink)

    @hooks.on.tool_execute(timeout=0.01)
    async def limit(ctx, *, args, handler, **_):
        tasks.append(asyncio.create_task(release()))
        return await handler(args)

    return await plain(job, capabilities=[hooks])


def server_for(job):
    from fastmcp.client.transports import StdioTransport
    from pydantic_ai.mcp import MCPToolset

    arguments = [str(Path(__file__).with_name("agents_mcp.py")), job.folder]
    transport = StdioTransport(sys.executable, arguments, keep_alive=False)
    # By default a server gets 5 s to start, which would let the load of the machine decide the outcome.
    return MCPToolset(transport, id="far", init_timeout=None)


async def with_mcp(job):
    return await plain(job, toolsets=[server_for(job)])


async def with_once_mcp(job):
    return await plain(job, toolsets=[server_for(job).with_metadata(**ONCE)])


async def with_dynamic_mcp(job):
    return await plain(job, toolsets=[toolsets.DynamicToolset(lambda ctx: server_for(job), id="dynamic")])


async def streamed(job):
    async with agent_for(job).run_stream(job.script, deps=job) as result:
        return await result.get_output()


async def with_fallback(job):
    spare = FunctionModel(lambda *_: ModelResponse(parts=[TextPart("from the spare")]))
    return await plain(job, capabilities=[ModelFallback("spare")], models={"spare": spare})


async def impatient(job):
    try:
        return (await agent_for(job).run(job.script, deps=job, timeout=0.05)).output
    except Exception as error:
        return type(error).__name__


class Own(toolsets.AbstractToolset):
    id = "own"

    async def get_tools(self, ctx):
        return {}

    async def call_tool(self, name, tool_args, ctx, tool):
        raise AssertionError


async def with_own_toolset(job):
    return await plain(job, toolsets=[Own()])


async def with_own_dynamic_toolset(job):
    dynamic = toolsets.DynamicToolset(lambda ctx: Own(), id="dynamic")
    return await plain(job, toolsets=[dynamic, ExternalToolset([])])


async def with_late_toolset(job):
    return (
        await agent_for(job).run(job.script, toolsets=[toolsets.FunctionToolset([pay], id="late")])
    ).output


async def with_misspelt_option(job):
    return await plain(job, tools=[Tool(pay, metadata={"mobula": {"onse": True}})])


async def with_samples(job):
    """Returns what the messages have. Only its annotation tells the class of the last result."""

    @dataclass
    class Local:
        cents: int

    async def sample(index: int):
        return VALUES[index]

    async def local() -> Local:
        return Local(5)

    result = await agent_for(job, tools=[sample, local]).run(job.script)
    return json.dumps([repr(it.content) for it in result.all_messages()[2].parts])


async def with_outputs(job):
    """Ends one run with each kind of function that a model can call for its output."""

    @output_options(once=True)
    def refund(ctx: RunContext[Job], cents: int) -> Receipt:
        if cents > 5:
            raise pydantic_ai.ModelRetry("too much")
        ctx.deps.count += cents
        note(job.folder, "refund")
        return Receipt(cents)

    async def split(text: str):
        return tuple(note(job.folder, it) for it in text.split())

    def close():
        return {note(job.folder, "close")}

    action = pydantic_ai.Choices({"close": pydantic_ai.Choice("Closes the ticket.", value=close)})
    runs = (
        (refund, [[["final_result", {"cents": it}]] for it in (9, 5)]),
        (pydantic_ai.TextOutput(split), ["a b"]),
        (action, [[["final_result", {"response": "close"}]]]),
    )
    agent = agent_for(job, tools=[])
    outputs = [(await agent.run(json.dumps(it), deps=job, output_type=kind)).output for kind, it in runs]
    await current_flow().signal("approved")
    return f"{outputs} {job.count}"


async def with_outputs_that_repeat(job):
    flow = current_flow()

    async def with_flow(text: str):
        return await flow.step(str.upper, text)

    @output_options(step=False)
    async def stated(text: str):
        return await flow.step(str.title, text)

    async def unstorable(ctx: RunContext[Job], text: str):
        ctx.deps.count += 1
        return lambda: text

    agent = agent_for(job, tools=[])
    first, second, third = [
        (await agent.run(job.script, deps=job, output_type=pydantic_ai.TextOutput(it))).output
        for it in (with_flow, stated, unstorable)
    ]
    await flow.signal("approved")
    return f"{first} {second} {third()} {job.count}"


async def with_output_that_pays(job):
    @output_options(once=True)
    async def finish(ctx: RunContext[Job], then: str) -> Receipt:
        return await transfer(ctx, then)

    return await plain(job, output_type=finish)


LIMITER = pydantic_ai.ConcurrencyLimiter(1, name="clerks")


async def with_limiter(job):
    return await plain(job, max_concurrency=LIMITER)


async def with_own_limit(job):
    return await plain(job, max_concurrency=1, max_tool_concurrency=1)


async def with_omitted_arguments(job):
    """Pydantic AI 2.84 rejected a call that leaves out `*cents`, and asked for no patch."""

    def total(*cents: int) -> str:
        return note(job.folder, "total")

    began = Path(job.folder, "began")
    earlier = mock.patch.object(MobulaDurability, "_patched", mock.AsyncMock(return_value=False))
    with nullcontext() if began.exists() else earlier:
        answer = await plain(job, tools=[total])
    began.touch()
    await current_flow().signal("approved")
    return answer
