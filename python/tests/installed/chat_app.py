"""A workflow that asks a model with any options."""

from typing import Any

import mobula


@mobula.workflow("chat.ask/1")
async def ask(flow: mobula.Flow, call: tuple[str, Any, dict[str, Any], dict[str, Any]]) -> mobula.Completion:
    url, messages, fields, options = call
    return await flow.options(**options).chat(url, messages, **fields)
