"""One small program for each feature of OpenAI's Agents SDK. The reference lists their titles."""

import asyncio
import json
from dataclasses import replace
from pathlib import Path

import agents_openai_app as app
import mobula
from agents_comparison import Features, Receipt, calls, outcome_of, paying
from agents_model import note
from agents_openai_app import Job, agents, function_tool, look, once, pay, put, run
from mobula._durable.flow import current_flow

feature = Features(app, globals())
LOOK, PAY = paying("look", name="a"), paying("pay")
HINT = {"role": "user", "content": "This is about money."}
HELPING = paying("help", input=json.dumps(PAY))


@mobula.workflow("agents.openai.compared/1")
async def compared(flow: mobula.Flow, job: Job) -> str:
    return await outcome_of(feature.program(job.case), job)


@mobula.workflow("agents.openai.replayed/1")
async def replayed(flow: mobula.Flow, job: Job) -> str:
    outcome = await outcome_of(feature.program(job.case), job)
    await flow.sleep(86_400)
    return outcome


def agent(job, *tools, name="clerk", **parts):
    parts.setdefault("model", app.provider_at(job.url).get_model("scripted"))
    return agents.Agent(name, tools=list(tools), **parts)


async def answer(job, clerk, **options):
    return (await run(clerk, job.script, context=job, **options)).final_output


async def configured(job, clerk, **config):
    return await answer(job, clerk, run_config=agents.RunConfig(**config))


@feature("dynamic instructions and model settings", LOOK)
async def instructions(job):
    settings = agents.ModelSettings(tool_choice="required", temperature=0.5)
    clerk = agent(job, look, model_settings=settings)
    return await answer(job, clerk.clone(instructions=lambda ctx, it: f"You are the {it.name}."))


@feature("parallel tools and the context", [calls("put", name="tea") + calls("put", name="jam"), "{}"])
async def context(job):
    return await answer(job, agent(job, put))


@feature("`FunctionTool` and its copies", paying("send"), crashes=True)
async def own_tools(job):
    async def invoke(ctx, arguments):
        return note(ctx.context.folder, "pay") + ctx.tool_call_id

    tool = once(agents.FunctionTool("pay", "Pays.", {"type": "object", "properties": {}}, invoke))
    return await answer(job, agent(job, replace(tool, name="send")))


@feature("`is_enabled`", [calls("put", name="tea"), *PAY])
async def enabling(job):
    return await answer(job, agent(job, put, replace(pay, is_enabled=lambda ctx, _: ctx.context.count > 0)))


@feature("error functions", [calls("fail") + calls("missing"), "{}"])
async def errors(job):
    @function_tool(failure_error_function=lambda ctx, error: f"Sorry, {error}.")
    async def fail() -> str:
        raise ValueError("no stock")

    def describe(failure):
        return f"{failure.kind}: {failure.default_message}"

    config = {"tool_not_found_behavior": "return_error_to_model", "tool_error_formatter": describe}
    return await configured(job, agent(job, fail), **config)


@feature("`tool_error_formatter`", paying("fail"))
async def formatted_errors(job):
    @function_tool
    async def fail() -> str:
        raise ValueError("no stock")

    return await configured(job, agent(job, fail), tool_error_formatter=lambda it: f"{it.kind}: {it.error!r}")


@feature("images from tools", paying("snap"))
async def images(job):
    @function_tool
    async def snap() -> list:
        return [
            agents.ToolOutputText(text="a cat"),
            agents.ToolOutputImage(image_url="data:image/png;base64,"),
        ]

    return await answer(job, agent(job, snap, model=app.provider_at(job.url, True).get_model("scripted")))


@feature("custom data of tools", PAY)
async def custom_data(job):
    tool = replace(pay, custom_data_extractor=lambda it: {"length": len(it.output)})
    result = await run(agent(job, tool), job.script, context=job)
    return [it.custom_data for it in result.new_items if isinstance(it, agents.ToolCallOutputItem)]


@feature("`tool_use_behavior`", [calls("bill")])
async def stopping(job):
    @function_tool
    async def bill() -> Receipt:
        return Receipt(5)

    stop = agents.StopAtTools(stop_at_tool_names=["bill"])
    return await answer(job, agent(job, bill, tool_use_behavior=stop, output_type=Receipt))


@feature("limits on concurrency", [calls("put", name="tea") + calls("pay"), "{}"])
async def concurrency(job):
    execution = agents.ToolExecutionConfig(max_function_tool_concurrency=1)
    return await configured(job, agent(job, put, pay), tool_execution=execution)


@feature("output types", ['{"response": {"cents": 5}}'])
async def output_types(job):
    return await answer(job, agent(job, output_type=Receipt))


@feature("handoffs with inputs and filters", [calls("transfer_to_billing", cents=5), "done"])
async def handoffs(job):
    def count(ctx, receipt):
        ctx.context.count += receipt.cents

    def remind(data):
        history = agents.ItemHelpers.input_to_new_input_list(data.input_history)
        return data.clone(input_history=(*history, HINT))

    billing = agent(job, name="billing")
    handoff = agents.handoff(billing, on_handoff=count, input_type=Receipt, input_filter=remind)
    result = await run(agent(job, handoffs=[handoff]), job.script, context=job)
    return result.final_output, result.last_agent.name


@feature("nested history of handoffs", [calls("transfer_to_billing"), *PAY])
async def nested_history(job):
    def summarize(items):
        return [items[0], {"role": "assistant", "content": f"{len(items)} items"}]

    clerk = agent(job, handoffs=[agent(job, pay, name="billing")])
    return await configured(job, clerk, nest_handoff_history=True, handoff_history_mapper=summarize)


@feature("agents as tools", HELPING)
async def agents_as_tools(job):
    async def extract(result):
        return result.final_output.lower()

    helper = agent(job, pay, name="helper").as_tool("help", "Helps.", custom_output_extractor=extract)
    result = await run(agent(job, helper), job.script, context=job)
    return result.final_output, result.context_wrapper.usage.requests


async def after_decisions(job, clerk, decide):
    result = await run(clerk, job.script, context=job)
    if flow := current_flow():
        await flow.sleep(3_600)
    state = result.to_state()
    for interruption in result.interruptions:
        decide(state, interruption)
    result = await run(clerk, state)
    job.cart.append(result.final_output)


@feature("approvals and rejections", [calls("pay") + calls("look", name="a"), "{}"])
async def approvals(job):
    def decide(state, call):
        state.approve(call) if call.name == "pay" else state.reject(call, rejection_message="Not today.")

    await after_decisions(job, agent(job, *(replace(it, needs_approval=True) for it in (pay, look))), decide)


@feature("approvals within agents as tools", HELPING, crashes=True)
async def nested_approvals(job):
    tool = once(function_tool(lambda: note(job.folder, "pay"), name_override="pay", needs_approval=True))
    helper = agent(job, tool, name="helper").as_tool("help", "Helps.")
    await after_decisions(job, agent(job, helper), agents.RunState.approve)


@feature("input guardrails", ["done"])
async def input_guardrails(job):
    @agents.input_guardrail
    async def screen(ctx, _, input):
        verdict = (await agents.Runner.run(agent(job, name="screener"), '["fine"]')).final_output
        return agents.GuardrailFunctionOutput(verdict, tripwire_triggered=False)

    result = await run(agent(job, input_guardrails=[screen]), job.script)
    return result.final_output, result.input_guardrail_results[0].output.output_info


@feature("output guardrails", PAY)
async def output_guardrails(job):
    check = agents.output_guardrail(
        lambda ctx, _, output: agents.GuardrailFunctionOutput(None, output == "PAY")
    )
    return await answer(job, agent(job, pay, output_guardrails=[check]))


@feature("tool guardrails", [calls("pay") + calls("look", name="a"), "{}"])
async def tool_guardrails(job):
    reject = agents.ToolGuardrailFunctionOutput.reject_content
    before = agents.tool_input_guardrail(lambda data: reject("Not allowed."))
    after = agents.tool_output_guardrail(lambda data: reject(f"{data.output} is secret."))
    tools = replace(look, tool_input_guardrails=[before]), replace(pay, tool_output_guardrails=[after])
    return await answer(job, agent(job, *tools))


@feature("hooks", LOOK)
async def hooks(job):
    seen = []

    class OfRun(agents.RunHooks):
        async def on_llm_end(self, context, agent, response):
            seen.append(response.usage.output_tokens)

    class OfAgent(agents.AgentHooks):
        async def on_tool_end(self, context, agent, tool, result):
            seen.append((tool.name, result))

    return await answer(job, agent(job, look, hooks=OfAgent()), hooks=OfRun()), seen


@feature("sessions", ["one", "two"])
async def sessions(job):
    session = agents.SQLiteSession("talk", Path(job.folder, "session.db"))
    config = agents.RunConfig(session_input_callback=lambda history, new: [*history, *new, HINT])
    try:
        return [await answer(job, agent(job), session=session, run_config=config) for _ in range(2)]
    finally:
        session.close()


@feature("`to_input_list`", [*LOOK, "again"])
async def input_lists(job):
    first = await run(agent(job, look), job.script, context=job)
    return (await run(agent(job), [*first.to_input_list(), HINT])).final_output


@feature("the Responses API with hosted tools and stored responses", ["done"])
async def responses(job):
    clerk = agent(job, agents.WebSearchTool(), model=app.provider_at(job.url, True).get_model("scripted"))
    result = await run(clerk, job.script, previous_response_id="earlier")
    return result.final_output, result.last_response_id


@feature("model providers and `call_model_input_filter`", ["done"])
async def input_filters(job):
    def edit(call):
        return replace(call.model_data, instructions="Be brief.")

    config = {"model_provider": app.provider_at(job.url), "call_model_input_filter": edit}
    return await configured(job, agent(job, model="scripted"), **config)


@feature("`max_turns` and error handlers", PAY)
async def error_handlers(job):
    return await answer(job, agent(job, pay), max_turns=1, error_handlers={"max_turns": lambda _: "enough"})


@feature("parallel runs", PAY)
async def parallel_runs(job):
    runs = run(agent(job, pay), job.script, context=job), run(agent(job, name="other"), '["hello"]')
    return [it.final_output for it in await asyncio.gather(*runs)]


class Warehouse(agents.mcp.MCPServer):
    """A server in this process."""

    name, list_prompts, get_prompt = "warehouse", None, None

    def __init__(self, folder):
        super().__init__()
        self.folder = folder

    async def connect(self):
        pass

    cleanup = connect

    async def list_tools(self, *_):
        from mcp.types import Tool

        return [Tool(name="ship", inputSchema={"type": "object"})]

    async def call_tool(self, *_, **__):
        from mcp.types import CallToolResult

        return CallToolResult(content=[{"type": "text", "text": note(self.folder, "pay")}])


@feature("MCP servers and their tools", [calls("ship"), "{}"])
async def mcp_servers(job):
    server = once(Warehouse(job.folder))
    (listed,) = await server.list_tools()
    tool = agents.mcp.MCPUtil.to_function_tool(listed, server, False)
    return [await answer(job, it) for it in (agent(job, mcp_servers=[server]), agent(job, tool))]


@feature("computer, local shell, patch and custom tools", ["done"], refused="`LocalShellTool`")
async def local_tools(job):
    return await app.with_shell(job)


@feature("tools that are added during a run", paying("value", index=0), refused="'late'")
async def late_tools(job):
    return await app.with_late_tool(job)


@feature("`on_stream`", paying("delegate", input='["done"]'), refused="`on_stream`")
async def streams(job):
    return await app.with_streaming_helper(job)


@feature("sandboxes", ["done"], refused="`RunConfig.sandbox`")
async def sandboxes(job):
    return await configured(job, agent(job), sandbox=agents.run_config.SandboxRunConfig())


@feature("`input_queue`", ["done"], refused="`RunConfig.input_queue`")
async def input_queues(job):
    return await configured(job, agent(job), input_queue=agents.RunInputQueue())


@feature("sessions that compact themselves", ["done"], refused="compacts itself")
async def compaction(job):
    inner, client = agents.SQLiteSession("talk"), app.client_at(job.url)
    session = agents.OpenAIResponsesCompactionSession("talk", inner, client=client)
    try:
        return await answer(job, agent(job), session=session)
    finally:
        inner.close()


@feature("`OpenAIConversationsSession`", ["done"], refused="`OpenAIConversationsSession`")
async def conversations(job):
    session = agents.OpenAIConversationsSession(openai_client=app.client_at(job.url))
    return await answer(job, agent(job), session=session)


@feature("a `RunState` that was loaded for the original agents", PAY, refused="`RunState`")
async def loaded_states(job):
    clerk = agent(job, replace(pay, needs_approval=True))
    stored = (await run(clerk, job.script)).to_state().to_json()
    return await run(clerk, await agents.RunState.from_json(clerk, stored))
