"""The exceptions of workflows and entities."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from .._errors import MobulaError
from .._text import readable

TEXT_LENGTH_MAX = 1_000


class Fatal(MobulaError):
    """An error that is not worth a retry. It ends the retries of a step, or fails a workflow for good.

    In a step with `once`, it also states that the step has had no effect.
    """

    #: False where Mobula raises it in the body of a step, and cannot know what that has done before.
    _denies_effect = True


class StepFailed(MobulaError):
    """A step or a child has no output. The message has the type and the text of its last exception.

    `step` is the name of the step. `is_unknown` says whether it may have had its effect nevertheless, as
    after a timeout. If the step has raised an exception, this is also an instance of that exception's class,
    with those of its `args` and attributes that can be stored.
    """

    def __init__(self, message: str, step: str = "", is_unknown: bool = False) -> None:
        super().__init__(message)
        self.step, self.is_unknown = step, is_unknown


class OverBudget(StepFailed):
    """A step did not run, or was not retried, because too little of a budget is left."""


class WorkflowError(MobulaError):
    """A request to a workflow has failed, or the workflow has no output."""


class WorkflowNotFound(WorkflowError):
    """No workflow has the id."""


class WorkflowEnded(WorkflowError):
    """The workflow has ended, and takes no more signals."""


class WorkflowIdTaken(WorkflowError):
    """A workflow with this id was started with another input."""


class WorkflowFailed(WorkflowError):
    """The workflow has ended with an error."""


class WorkflowCancelled(WorkflowError):
    """The workflow was cancelled."""


class WorkflowStuck(WorkflowError):
    """The workflow needs a person. The message has the reason and the remedy."""


class EntityError(MobulaError):
    """A call of an entity has no answer. If no host has answered, it may still have taken effect."""


class EntityFailed(EntityError):
    """The method has raised an exception, or its process has ended. Nothing is stored."""


def denies_effect(error: BaseException) -> bool:
    """Whether the exception of a `once` function states that the function has had no effect."""
    return isinstance(error, Fatal) and error._denies_effect


@contextmanager
def leaving_in_doubt() -> Iterator[None]:
    """Surrounds an operation whose `Fatal` says nothing about the rest of a `once` function that calls it."""
    try:
        yield
    except Fatal as error:
        error._denies_effect = False
        raise


def described(error: BaseException) -> str:
    """The type and the text of an exception, on one line and short enough for the journal."""
    try:
        text = " ".join(str(error).split())
    except Exception:
        text = ""
    return f"{type(error).__name__}: {readable(text[:TEXT_LENGTH_MAX])}" if text else type(error).__name__


def leaves(error: BaseException) -> list[BaseException]:
    """The exceptions in a group, as a `TaskGroup` raises it, or else this exception."""
    if not any(kind.__name__ == "BaseExceptionGroup" for kind in type(error).__mro__):
        return [error]
    return [leaf for part in getattr(error, "exceptions", ()) for leaf in leaves(part)]


def causes(error: BaseException | None) -> Iterator[BaseException]:
    """This exception, and then the exceptions that have led to it."""
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ or error.__context__


def failure_text(error: BaseException) -> str:
    """What the journal says about a workflow that has ended with this exception."""
    texts = (
        f"step {it.step!r}: {it}" if isinstance(it, StepFailed) and it.step else described(it)
        for it in leaves(error)
    )
    return readable("; ".join(texts))
