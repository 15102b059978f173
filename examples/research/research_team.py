"""A planner, researchers that work side by side, a notebook that they share, and a person who approves."""

import asyncio
import json
import re
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Any

import mobula

MODEL_QUEUE = mobula.Queue("model", concurrency=4)
TOPICS_MAX, ROUNDS_MAX, TOKENS_EACH = 3, 3, 20_000
TOPICS = {
    "type": "array",
    "items": {"type": "string", "maxLength": 60},
    "minItems": 1,
    "maxItems": TOPICS_MAX,
}
PLAN = {"type": "object", "properties": {"topics": TOPICS}, "required": ["topics"]}
QUERY = {
    "type": "object",
    "properties": {"query": {"type": "string"}},
    "required": ["query"],
}
SEARCH = {
    "name": "search",
    "description": "Finds a passage in the library.",
    "parameters": QUERY,
}


@dataclass
class Job:
    question: str
    #: A folder with Markdown files.
    library: Path
    #: The name of a pool of model servers, or a URL.
    server: str
    notebook: str = ""


@mobula.entity("research.notebook")
class Notebook:
    findings: dict[str, str] = field(default_factory=dict)

    def add(self, topic: str, finding: str) -> None:
        self.findings[topic] = finding

    def read(self) -> str:
        return "\n".join(f"- {topic}: {finding}" for topic, finding in sorted(self.findings.items()))


@mobula.workflow("research.planner/1", fails_on=(ValueError, KeyError))
async def planner(flow: mobula.Flow, job: Job) -> str:
    ask = flow.options(queue=MODEL_QUEUE)
    form = {"type": "json_schema", "json_schema": {"name": "plan", "schema": PLAN}}
    prompt = f"Name up to {TOPICS_MAX} topics to look up for this question: {job.question}"
    plan = await ask.options(name="plan").chat(job.server, prompt, max_tokens=200, response_format=form)
    jobs = [Job(topic, job.library, job.server, flow.id) for topic in json.loads(plan.text)["topics"]]
    funded = flow.options(reserve={"tokens": TOKENS_EACH})
    await asyncio.gather(*(funded.child(researcher, it) for it in jobs[:TOPICS_MAX]))

    findings = await flow.step(Notebook.at(flow.id).read)
    await flow.step(approval, findings)
    if not await flow.signal("approve", bool, timeout=timedelta(days=3)):
        return "The findings were not approved."
    prompt = f"Findings:\n{findings}\n\nAnswer with these findings: {job.question}"
    return (await ask.options(name="answer").chat(job.server, prompt, max_tokens=300)).text


@mobula.workflow("research.researcher/1")
async def researcher(flow: mobula.Flow, job: Job) -> None:
    ask, tools = (
        flow.options(queue=MODEL_QUEUE),
        [{"type": "function", "function": SEARCH}],
    )
    messages: list[dict[str, Any]] = [{"role": "user", "content": f"Search, and sum up: {job.question}"}]
    for _ in range(ROUNDS_MAX):
        answer = await ask.chat(job.server, messages, max_tokens=120, tools=tools)
        if not answer.tool_calls:
            break
        searches = (flow.step(search, job.library, it["function"]["arguments"]) for it in answer.tool_calls)
        messages.append(answer.message)
        for call, found in zip(answer.tool_calls, await asyncio.gather(*searches)):
            messages.append({"role": "tool", "tool_call_id": call["id"], "content": found})
    await flow.step(Notebook.at(job.notebook).add, job.question, answer.text or "nothing was found")


def search(library: Path, query: str) -> str:
    """Returns the paragraph that has the most words of the query."""
    wanted = words(query) - {"query"}
    texts = (file.read_text(errors="replace") for file in sorted(library.rglob("*.md")))
    paragraphs = (" ".join(it.split()) for text in texts for it in text.split("\n\n") if it[:1].isalpha())
    return max(
        paragraphs,
        key=lambda it: len(wanted & words(it)),
        default="The library is empty.",
    )[:600]


def words(text: str) -> set[str]:
    return set(re.findall(r"\w{4,}", text.lower()))


def approval(findings: str) -> None:
    """The page shows its buttons when this step writes."""
    mobula.current_step().write(findings)
