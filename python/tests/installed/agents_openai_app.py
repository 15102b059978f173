"""The agents of OpenAI's Agents SDK that the tests run."""

import asyncio
import base64
import json
import sys
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

import mobula
import pydantic
from agents_comparison import PHOTO, Garbled, Receipt, client_at
from agents_model import note, switch_off_telemetry
from agents_values import VALUES

switch_off_telemetry()

import agents  # noqa: E402
from agents import Agent, RunContextWrapper, function_tool  # noqa: E402
from agents.mcp import MCPServerStdio  # noqa: E402
from mobula._durable.flow import current_flow  # noqa: E402
from mobula.agents.openai import once, run  # noqa: E402

# Without its exporter, a test can switch tracing on.
agents.set_trace_processors([])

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


@dataclass
class Parcel:
    weight: tuple


@function_tool
def look(ctx: RunContextWrapper[Job], name: str) -> str:
    return note(ctx.context.folder, name)


@once
@function_tool
def pay(ctx: RunContextWrapper[Job]) -> str:
    return note(ctx.context.folder, "pay")


@function_tool
async def bulk() -> str:
    return "x" * 100_000


@function_tool(failure_error_function=None)
async def explode() -> str:
    raise mobula.Fatal("broken")


@function_tool
async def value(index: int):
    text = agents.ToolOutputText(text="words")
    return [Parcel((1, 2)), {"big": 2**80}, {1: b"x"}, text, [text], None][index]


async def is_large(ctx, arguments, call_id):
    return arguments["cents"] > 100


@function_tool(needs_approval=is_large)
def refund(ctx: RunContextWrapper[Job], cents: int) -> str:
    return note(ctx.context.folder, f"refund-{cents}")


@function_tool
async def put(ctx: RunContextWrapper[Job], name: str) -> str:
    ctx.context.cart.append(name)
    await asyncio.sleep(0)
    ctx.context.count += 1
    return name


async def consult(ctx: RunContextWrapper[Job], input: str) -> str:
    return (
        await agents.Runner.run(agent_for(ctx.context, "helper"), input, context=ctx.context)
    ).final_output


async def transfer(ctx: RunContextWrapper[Job], then: str) -> Receipt:
    if then == "decline":
        raise mobula.Fatal("declined")
    note(ctx.context.folder, "pay")
    if then == "raise":
        raise TimeoutError("the bank has not answered")
    if then == "garble":
        return Garbled()
    if then == "hang":
        await asyncio.Event().wait()
    return pydantic.TypeAdapter(Receipt).validate_python({"cents": "many" if then == "misread" else 5})


TOOLS = [
    *(look, pay, explode, value, refund, put),
    function_tool(consult),
    function_tool(consult, name_override="entrust"),
    once(function_tool(transfer)),
    once(function_tool(transfer, name_override="hurry", timeout=1)),
]


@cache
def provider_at(url, use_responses=False):
    """The client would retry, if the adapter let it."""
    return agents.OpenAIProvider(openai_client=client_at(url), use_responses=use_responses)


def agent_for(job, name="clerk", **parts):
    model = provider_at(job.url).get_model("scripted")
    helper = Agent("helper", model=model, tools=[look, bulk, pay]).as_tool("delegate", "Asks a helper.")
    return Agent(name, **{"model": model, "tools": [*TOOLS, helper], **parts})


@mobula.workflow("agents.openai/1")
async def support(flow: mobula.Flow, job: Job) -> str:
    try:
        return await globals()[job.case](job)
    except mobula.OverBudget:
        return "over budget"


async def plain(job, agent=None, input=None, **options):
    options.update({key: mobula.Queue(it, 1) if key == "queue" else it for key, it in job.options.items()})
    return (await run(agent or agent_for(job), input or job.script, context=job, **options)).final_output


async def limited(job):
    return await plain(job, agent_for(job, model_settings=agents.ModelSettings(max_tokens=7)))


async def with_output_type(job):
    return await plain(job, agent_for(job, output_type=pydantic.create_model("Bill", cents=int)))


async def with_photo(job):
    photo = {"type": "input_image", "image_url": f"data:image/png;base64,{base64.b64encode(PHOTO).decode()}"}
    content = [{"type": "input_text", "text": job.script}, photo]
    return await plain(job, input=[{"role": "user", "content": content}])


async def with_one_turn(job):
    return await plain(job, max_turns=1)


async def with_deploy(job):
    """The agent gains an MCP server while the run waits."""
    await (with_mcp if deploys else plain)(job)
    deploys.append(job)
    return await current_flow().signal("approved", str)


async def with_approval_of_the_cart(job):
    await plain(job)
    await current_flow().signal("approved")
    return f"{sorted(job.cart)} {job.count}"


async def with_once_mcp(job):
    return await with_mcp(job, once)


async def with_mcp(job, mark=lambda server: server):
    arguments = [str(Path(__file__).with_name("agents_mcp.py")), job.folder]
    params = {"command": sys.executable, "args": arguments}
    options = {"cache_tools_list": True, "max_retry_attempts": 1, "retry_backoff_seconds_base": 0.01}
    server = mark(MCPServerStdio(params, client_session_timeout_seconds=None, **options))
    # In a workflow each step connects for itself.
    async with nullcontext() if current_flow() else server:
        return await plain(job, agent_for(job, mcp_servers=[server]))


async def with_handoffs(job):
    """The agents form a cycle, and get their models from a provider."""
    first, second = (Agent(name, model="scripted", tools=[look]) for name in ("first", "second"))
    first.handoffs, second.handoffs = [second], [agents.handoff(first)]
    return await plain(job, first, run_config=agents.RunConfig(model_provider=provider_at(job.url)))


async def with_responses(job):
    provider = provider_at(job.url, use_responses=True)
    return await plain(job, agent_for(job, model=None), run_config=agents.RunConfig(model_provider=provider))


async def with_guardrail(job):
    @agents.input_guardrail(run_in_parallel=False)
    async def screen(ctx, agent, input):
        result = await agents.Runner.run(agent_for(job, "screener"), '["fine"]')
        return agents.GuardrailFunctionOutput(None, result.final_output != "fine")

    return await plain(job, agent_for(job, input_guardrails=[screen]))


async def with_session(job):
    path = Path(job.folder, "session.db")
    session = agents.SQLiteSession("talk", path)
    try:
        return " ".join([await plain(job, session=session) for _ in range(2)])
    finally:
        session.close()


async def with_approval(job):
    agent = agent_for(job)
    result = await run(agent, job.script, context=job)
    state = result.to_state()
    asked = [it.arguments for it in result.interruptions]
    for interruption in result.interruptions:
        state.approve(interruption)
    return f"{asked} {(await run(agent, state)).final_output}"


async def with_shell(job):
    return await plain(job, agent_for(job, tools=[agents.LocalShellTool(executor=str)]))


async def with_streaming_helper(job):
    helper = agent_for(job, "helper").as_tool("delegate", "Asks a helper.", on_stream=print)
    return await plain(job, agent_for(job, tools=[helper]))


async def with_skill(job):
    skill = agents.Skill("refunds", description="Explains refunds.", markdown="Be kind.")
    return await plain(job, agent_for(job, skills=[skill]))


async def with_lazy_tools(job):
    return await plain(job, agent_for(job, tools=[agents.lazy(lambda: [pay])]))


async def with_late_tool(job):
    class Hooks(agents.RunHooks):
        async def on_llm_end(self, context, agent, response):
            agent.tools.append(agents.function_tool(lambda: "", name_override="late"))

    return await plain(job, hooks=Hooks())


async def with_samples(job):
    """Returns what a guardrail gets. Only its annotation tells the class of the last result."""
    seen = {}

    @dataclass
    class Local:
        cents: int

    @agents.tool_output_guardrail
    def watch(data):
        seen[json.loads(data.context.tool_arguments).get("index", len(VALUES))] = repr(data.output)
        return agents.ToolGuardrailFunctionOutput.allow()

    async def sample(index: int):
        return VALUES[index]

    async def local() -> Local:
        return Local(5)

    tools = [function_tool(it, tool_output_guardrails=[watch]) for it in (sample, local)]
    await run(agent_for(job, tools=tools), job.script)
    return json.dumps([seen[it] for it in sorted(seen)])
