"""The agents of Pydantic AI that the tests run."""

import sys
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import mobula
from agents_model import client, note, switch_off_telemetry

switch_off_telemetry()

from mobula.agents.pydantic_ai import MobulaDurability  # noqa: E402
from pydantic_ai import Agent, ExternalToolset, ModelResponse, RunContext, TextPart, Tool, toolsets  # noqa: E402
from pydantic_ai.capabilities import ModelFallback  # noqa: E402
from pydantic_ai.models.function import FunctionModel  # noqa: E402
from pydantic_ai.models.openai import OpenAIChatModel  # noqa: E402
from pydantic_ai.providers.openai import OpenAIProvider  # noqa: E402


@dataclass
class Job:
    case: str
    folder: str
    url: str
    script: str
    options: dict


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


TOOLS = [
    look,
    bulk,
    explode,
    Tool(pay, metadata={"mobula": {"once": True}}),
    Tool(delegate, metadata={"mobula": False}),
]


@cache
def model_at(url):
    return OpenAIChatModel("scripted", provider=OpenAIProvider(openai_client=client(url, max_retries=0)))


def agent_for(job, *, name="clerk", capabilities=(), models=None, **parts):
    options = {key: mobula.Queue(it, 1) if key == "queue" else it for key, it in job.options.items()}
    capabilities = [*capabilities, MobulaDurability(models=models, **options)]
    parts = {"tools": TOOLS, **parts}
    # Pydantic AI would call this plain function in a thread.
    parts["instructions"] = lambda: "Follow the script."
    return Agent(model_at(job.url), name=name, deps_type=Job, capabilities=capabilities, **parts)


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


def server_for(job):
    from fastmcp.client.transports import StdioTransport
    from pydantic_ai.mcp import MCPToolset

    arguments = [str(Path(__file__).with_name("agents_mcp.py")), job.folder]
    return MCPToolset(StdioTransport(sys.executable, arguments, keep_alive=False), id="far")


async def with_mcp(job):
    return await plain(job, toolsets=[server_for(job)])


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
