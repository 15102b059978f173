"""Workflows: async functions that continue where they were after any crash.

`docs/python-workflows.md` of Mobula is the manual. All of these names are also in `mobula` itself.

    @mobula.workflow("greet/1")
    async def greet(flow: mobula.Flow, name: str) -> str:
        await flow.sleep(1)
        return await flow.step(str.upper, name)

    if __name__ == "__main__":
        mobula.init(journal="greetings.db")
        print(greet.start("first", "anna").result())
"""

from ._durable.attempts import StepRun, current_step
from ._durable.errors import (
    Fatal,
    OverBudget,
    StepFailed,
    WorkflowCancelled,
    WorkflowError,
    WorkflowFailed,
    WorkflowStuck,
)
from ._durable.flow import Flow
from ._durable.handles import WorkflowHandle, WorkflowStatus
from ._durable.workflows import Workflow, workflow

__all__ = [
    "Fatal",
    "Flow",
    "OverBudget",
    "StepFailed",
    "StepRun",
    "Workflow",
    "WorkflowCancelled",
    "WorkflowError",
    "WorkflowFailed",
    "WorkflowHandle",
    "WorkflowStatus",
    "WorkflowStuck",
    "current_step",
    "workflow",
]
