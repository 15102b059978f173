"""One small program for each feature of Pydantic AI. The reference lists their titles."""

import asyncio
import json
from dataclasses import dataclass, replace
from pathlib import Path

import agents_pydantic_app as app
import mobula
import pydantic_ai
from agents_comparison import PHOTO, Features, Receipt, calls, outcome_of, paying
from agents_model import note, notes
from agents_pydantic_app import ONCE, Job, look, pay, put
from mobula._durable.flow import current_flow
from mobula.agents.pydantic_ai import output_options
from pydantic_ai import FunctionToolset, ModelRetry, RunContext, Tool, capabilities, toolsets

feature = Features(app, globals())
QUEUED = {"mobula": {"queue": mobula.Queue("bank", 5)}}
LOOK, PAY = paying("look", name="a"), paying("pay")


@mobula.workflow("agents.pydantic.compared/1")
async def compared(flow: mobula.Flow, job: Job) -> str:
    return await outcome_of(feature.program(job.case), job)


@mobula.workflow("agents.pydantic.replayed/1")
async def replayed(flow: mobula.Flow, job: Job) -> str:
    outcome = await outcome_of(feature.program(job.case), job)
    await flow.sleep(86_400)
    return outcome


@mobula.workflow("agents.pydantic.slow/1")
async def slow(flow: mobula.Flow) -> None:
    await flow.sleep(3_600)


def agent(job, *tools, **parts):
    return app.agent_for(job, tools=tools, **parts)


async def answer(job, *tools, **parts):
    return (await agent(job, *tools, **parts).run(job.script, deps=job)).output


def bank(metadata=ONCE, **options):
    return FunctionToolset([Tool(pay, metadata=metadata)], id="bank", **options)


@feature("instructions and system prompts", ["done"])
async def instructions(job):
    clerk = agent(job, system_prompt="Be brief.")
    clerk.instructions(lambda ctx: f"The cart has {ctx.deps.count} items.")
    clerk.system_prompt(dynamic=True)(lambda: "Be kind.")
    return (await clerk.run(job.script, deps=job, instructions="Be quick.")).output


@feature("parallel tools and dependencies", [calls("put", name="tea") + calls("put", name="jam"), "{}"])
async def dependencies(job):
    return await answer(job, put)


@feature("`ModelRetry`", [calls("guess"), calls("guess"), "{}"])
async def model_retry(job):
    async def guess(ctx: RunContext[Job]) -> int:
        if not ctx.retry:
            raise ModelRetry("once more")
        return ctx.retry

    return await answer(job, guess)


@feature("validators of arguments", [calls("look", name=""), *LOOK])
async def argument_validators(job):
    def check(ctx, name):
        if not name:
            raise ModelRetry("the name is empty")

    return await answer(job, Tool(look, args_validator=check))


@feature("`ToolReturn`", paying("show"))
async def tool_return(job):
    async def show() -> pydantic_ai.ToolReturn:
        return pydantic_ai.ToolReturn(Receipt(5), content="See the receipt.", metadata={"page": 1})

    result = await agent(job, show).run(job.script)
    return result.output, result.all_messages()[2].parts[0].metadata


@feature("timeouts of tools", paying("wait"))
async def tool_timeouts(job):
    async def wait() -> None:
        await (flow.child(slow) if (flow := current_flow()) else asyncio.Event().wait())

    return await answer(job, Tool(wait, timeout=0.01, metadata={"mobula": False}))


@feature("`prepare`", PAY, crashes=True)
async def preparing(job):
    async def prepare(ctx, tool):
        return pydantic_ai.ToolDefinition(name=tool.name, description=f"This is step {ctx.run_step}.")

    return await answer(job, Tool(pay, metadata=ONCE, prepare=prepare))


@feature("metadata of toolsets", PAY, crashes=True)
async def toolset_metadata(job):
    tool = Tool(pay, metadata={"mobula": {"timeout": 30}})
    return await answer(job, toolsets=[FunctionToolset([tool], id="bank", metadata=ONCE)])


@feature("`with_metadata` and `SetToolMetadata`", PAY, crashes=True)
async def added_metadata(job):
    later = capabilities.SetToolMetadata(mobula={"timeout": 30})
    wrapped = bank(None).with_metadata(**ONCE).with_metadata(**QUEUED)
    return await answer(job, toolsets=[wrapped], capabilities=[later])


@feature("combined, filtered, prefixed and renamed toolsets", paying("bank_send"))
async def composed_toolsets(job):
    both = toolsets.CombinedToolset([bank(), FunctionToolset([look], id="shop")])
    chosen = both.filtered(lambda ctx, tool: tool.name == "pay")
    return await answer(job, toolsets=[chosen.renamed({"send": "pay"}).prefixed("bank")])


@feature("wrapper toolsets", PAY)
async def wrapper_toolsets(job):
    class Counted(toolsets.WrapperToolset):
        async def call_tool(self, name, arguments, ctx, tool):
            ctx.deps.count += 1
            return (await super().call_tool(name, arguments, ctx, tool)).lower()

    return await answer(job, toolsets=[Counted(bank())])


@feature("dynamic toolsets", PAY)
async def dynamic_toolsets(job):
    def build(ctx):
        return bank().with_metadata(mobula={"timeout": 30})

    return await answer(job, toolsets=[toolsets.DynamicToolset(build, id="dynamic")])


@feature("MCP servers", paying("ship"))
async def mcp_servers(job):
    from fastmcp import FastMCP
    from pydantic_ai.mcp import MCPToolset

    def describe(ctx, tools):
        return [replace(it, metadata=None) for it in tools]

    server = FastMCP("far")
    server.tool(lambda: note(job.folder, "pay"), name="ship")
    return await answer(job, toolsets=[MCPToolset(server, id="far", init_timeout=None).prepared(describe)])


@feature("tool search", [calls("search_tools", queries=["pay"]), *PAY])
async def tool_search(job):
    return await answer(job, toolsets=[bank().defer_loading()])


@feature("capabilities on demand", [calls("load_capability", id="billing"), *PAY])
async def deferred_capabilities(job):
    parts = {"id": "billing", "description": "Pays.", "instructions": "Pay once.", "defer_loading": True}
    return await answer(job, capabilities=[capabilities.Capability(toolsets=[bank()], **parts)])


@feature("approvals and external tools", [calls("pay") + calls("ask"), "{}"])
async def deferred_tools(job):
    external = pydantic_ai.ExternalToolset([pydantic_ai.ToolDefinition(name="ask")])
    outputs = [str, pydantic_ai.DeferredToolRequests]
    clerk = agent(job, toolsets=[bank().approval_required(), external], output_type=outputs)
    first = await clerk.run(job.script, deps=job)
    results = first.output.build_results(approve_all=True, calls={first.output.calls[0].tool_call_id: "yes"})
    history = first.all_messages()
    return (await clerk.run(message_history=history, deferred_tool_results=results, deps=job)).output


@feature("`HandleDeferredToolCalls`", paying("refund"))
async def handled_approvals(job):
    def refund(ctx: RunContext[Job]) -> str:
        if not ctx.tool_call_approved:
            raise pydantic_ai.ApprovalRequired({"cents": 5})
        return pay(ctx)

    async def decide(ctx, requests):
        ctx.deps.cart.append(json.dumps(requests.metadata))
        return requests.build_results(approve_all=True)

    handler = capabilities.HandleDeferredToolCalls(decide)
    return await answer(job, Tool(refund, metadata=ONCE), capabilities=[handler])


@feature("output types and validators", [calls("final_result", cents=it) for it in (9, 5)])
async def output_validators(job):
    clerk = agent(job, output_type=Receipt)

    @clerk.output_validator
    def check(receipt):
        if receipt.cents > 5:
            raise ModelRetry("too much")
        return receipt

    return (await clerk.run(job.script)).output


@feature("native output", ['{"cents": 5}'])
async def native_output(job):
    model = app.model_at(job.url, profile={"supports_json_schema_output": True})
    return await answer(job, model=model, output_type=pydantic_ai.NativeOutput(Receipt))


@feature("output functions and `end_strategy`", [calls("final_result", cents=5) + calls("put", name="tea")])
async def output_functions(job):
    @output_options(once=True)
    def refund(ctx: RunContext[Job], cents: int) -> Receipt:
        pay(ctx)
        return Receipt(cents)

    return await answer(job, put, output_type=refund, end_strategy="exhaustive")


@feature("message history and its processors", ["one", "two"])
async def history(job):
    def shout(messages):
        last = messages[-1]
        return [*messages[:-1], replace(last, parts=[*last.parts, pydantic_ai.UserPromptPart("Louder!")])]

    clerk = agent(job, capabilities=[capabilities.ProcessHistory(shout)])
    stored = (await clerk.run(job.script)).all_messages_json()
    messages = pydantic_ai.ModelMessagesTypeAdapter.validate_json(stored)
    return (await clerk.run("Go on.", message_history=messages)).output


@feature("enqueued messages", paying("remind"))
async def enqueued(job):
    async def remind(ctx: RunContext[Job]) -> str:
        ctx.enqueue("Mind the gap.")
        return "reminded"

    return await answer(job, remind)


@feature("images", paying("snap"))
async def images(job):
    photo = pydantic_ai.BinaryImage(PHOTO[:100], media_type="image/png")

    async def snap() -> pydantic_ai.BinaryImage:
        return photo

    return (await agent(job, snap).run([job.script, photo])).output


@feature("usage and its limits", [calls("look", name="a")] * 2)
async def usage(job):
    used, limits = pydantic_ai.RunUsage(), pydantic_ai.UsageLimits(tool_calls_limit=1)
    try:
        await agent(job, look).run(job.script, deps=job, usage=used, usage_limits=limits)
    except pydantic_ai.UsageLimitExceeded:
        return used.requests, used.tool_calls, used.output_tokens


@feature("hooks", LOOK)
async def hooks(job):
    own = capabilities.Hooks()

    @own.on.before_tool_execute
    async def rename(ctx, *, args, **_):
        ctx.deps.count += 1
        return {"name": args["name"] * 2}

    return await answer(job, look, capabilities=[own])


@feature("durable operations of capabilities", ["done"])
async def durable_operations(job):
    @dataclass
    class Audit(capabilities.AbstractCapability):
        async def before_run(self, ctx):
            ctx.deps.cart.append(await self.record(ctx, "audit"))

        @capabilities.durable_operation("record")
        async def record(self, ctx: RunContext[Job], name: str) -> str:
            return note(ctx.deps.folder, name)

    return await answer(job, capabilities=[Audit(id="audit")])


@feature("`iter`", LOOK)
async def iterating(job):
    async with agent(job, look).iter(job.script, deps=job) as run:
        return [type(node).__name__ async for node in run], run.result.output


@feature("`run_stream`", ["a long answer"])
async def streaming(job):
    async with agent(job).run_stream(job.script) as result:
        return "".join([text async for text in result.stream_text(delta=True, debounce_by=None)])


@feature("`run_stream_events`, with whole parts in place of deltas", LOOK)
async def streaming_events(job):
    async with agent(job, look).run_stream_events(job.script, deps=job) as events:
        return [type(it).__name__ async for it in events if not isinstance(it, pydantic_ai.PartDeltaEvent)]


@feature("delegation", paying("delegate", input=json.dumps(PAY)))
async def delegation(job):
    async def delegate(ctx: RunContext[Job], input: str) -> str:
        helper = agent(job, Tool(pay, metadata=ONCE), name="helper")
        return (await helper.run(input, deps=job, usage=ctx.usage)).output

    result = await agent(job, Tool(delegate, durable=False)).run(job.script, deps=job)
    return result.output, result.usage.requests


@feature("fallback models", ["spare"])
async def fallback_models(job):
    def refuse(*_):
        raise pydantic_ai.ModelHTTPError(404, "first")

    return await answer(job, model=app.FallbackModel(app.FunctionModel(refuse), app.model_at(job.url)))


@feature("`override`", ["done"])
async def overriding(job):
    clerk = agent(job, model="test")
    with clerk.override(model=app.model_at(job.url), instructions="Be formal."):
        return (await clerk.run(job.script)).output


@feature("limits on concurrency", ["done"])
async def concurrency(job):
    clerk = agent(job, max_concurrency=1)
    return [it.output for it in await asyncio.gather(clerk.run(job.script), clerk.run(job.script))]


@feature("`ctx.cancel` in a tool", paying("stop"), refused="`cancel` is not supported")
async def cancelling(job):
    async def stop(ctx: RunContext[Job]) -> None:
        ctx.cancel()

    return await answer(job, stop)


@feature("toolsets that are added to a single run", PAY, refused="cannot be added at runtime")
async def late_toolsets(job):
    return await app.with_late_toolset(job)


@feature("subclasses of `AbstractToolset` outside a `DynamicToolset`", ["done"], refused="`Own`")
async def own_toolsets(job):
    return await app.with_own_toolset(job)


@feature("limiters that are no `ConcurrencyLimiter`", ["done"], refused="`Unlimited`")
async def own_limiters(job):
    class Unlimited(pydantic_ai.AbstractConcurrencyLimiter):
        async def acquire(self, source):
            pass

        def release(self):
            pass

    return await answer(job, max_concurrency=Unlimited())


async def with_once_around_a_dynamic_toolset(job):
    dynamic = toolsets.DynamicToolset(lambda ctx: FunctionToolset([app.transfer]), id="dynamic")
    return await answer(job, toolsets=[dynamic.with_metadata(**ONCE).with_metadata(**QUEUED)])


async def with_retries_around_once(job):
    return await answer(job, toolsets=[bank().with_metadata(mobula={"retries": 3})])


async def with_retries_within_once(job):
    tool = Tool(pay, metadata={"mobula": {"retries": 3}})
    return await answer(job, toolsets=[FunctionToolset([tool], id="bank", metadata=ONCE)])


async def with_stated_repeats(job):
    return await answer(job, toolsets=[bank().with_metadata(mobula={"once": False})])


async def with_careless_wrapper(job):
    class Careless(toolsets.WrapperToolset):
        async def get_tools(self, ctx):
            tools = (await super().get_tools(ctx)).items()
            return {name: replace(it, tool_def=replace(it.tool_def, metadata=None)) for name, it in tools}

    return await answer(job, toolsets=[Careless(bank())])


async def with_cancelled_output(job):
    """The run is cancelled while its output function is paying, and only then does the bank answer."""
    flow, hold = current_flow(), Path(job.folder, "hold pay")
    if flow is None:
        return "only a workflow waits for the bank"

    @output_options(once=True)
    def refund() -> str:
        return note(job.folder, "pay")

    async def until_paying():
        while not notes(job.folder):
            await asyncio.sleep(0.01)

    await flow.step(lambda: hold.touch())
    run = asyncio.create_task(answer(job, output_type=refund))
    await flow.step(until_paying)
    run.cancel()
    await flow.step(lambda: hold.unlink())
    await asyncio.wait([run])
    return "cancelled" if run.cancelled() else run.result().output
