"""Workflows, which continue where they were after any crash, and entities, whose state survives one.

`docs/guides/durable/python-workflows.md` of Mobula is the manual.
All of these names are also in `mobula` itself.

    @mobula.workflow("greet/1")
    async def greet(flow: mobula.Flow, name: str) -> str:
        await flow.sleep(1)
        return await flow.step(str.upper, name)

    if __name__ == "__main__":
        mobula.init(journal="greetings.db")
        print(greet.start("first", "anna").result())
"""

from ._durable.attempts import StepRun, current_step
from ._durable.chat import Completion
from ._durable.checks import check_workflows
from ._durable.crash_test import CrashRun, CrashTest
from ._durable.entities import Entity, EntityHandle, EntityMethod, entity
from ._durable.errors import (
    EntityError,
    EntityFailed,
    Fatal,
    OverBudget,
    StepFailed,
    WorkflowCancelled,
    WorkflowEnded,
    WorkflowError,
    WorkflowFailed,
    WorkflowIdTaken,
    WorkflowNotFound,
    WorkflowStuck,
)
from ._durable.flow import Flow
from ._durable.handles import WorkflowHandle, WorkflowStatus
from ._durable.inbox import WorkflowInfo, WorkflowWait, list_workflows, list_workflows_async
from ._durable.providers import AnswerTooLong, CutAnswer
from ._durable.queues import Queue
from ._durable.streams import StreamEvent
from ._durable.transactions import Transaction, tx
from ._durable.workflows import Workflow, workflow

__all__ = [
    "AnswerTooLong",
    "Completion",
    "CrashRun",
    "CrashTest",
    "CutAnswer",
    "Entity",
    "EntityError",
    "EntityFailed",
    "EntityHandle",
    "EntityMethod",
    "Fatal",
    "Flow",
    "OverBudget",
    "Queue",
    "StepFailed",
    "StepRun",
    "StreamEvent",
    "Transaction",
    "Workflow",
    "WorkflowCancelled",
    "WorkflowEnded",
    "WorkflowError",
    "WorkflowFailed",
    "WorkflowHandle",
    "WorkflowIdTaken",
    "WorkflowInfo",
    "WorkflowNotFound",
    "WorkflowStatus",
    "WorkflowStuck",
    "WorkflowWait",
    "check_workflows",
    "current_step",
    "entity",
    "list_workflows",
    "list_workflows_async",
    "tx",
    "workflow",
]
