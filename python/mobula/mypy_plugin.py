"""Tells mypy what `@mobula.actor` and `@mobula.entity` make of a class, since it ignores class decorators.

[tool.mypy]
plugins = ["mobula.mypy_plugin"]
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from mypy.errorcodes import ATTR_DEFINED
from mypy.nodes import ARG_POS, ARG_STAR, ARG_STAR2, Argument, FuncDef, Var
from mypy.plugin import AttributeContext, ClassDefContext, Plugin
from mypy.plugins.common import add_method_to_class
from mypy.types import (
    AnyType,
    CallableType,
    Instance,
    Parameters,
    Type,
    TypeOfAny,
    UnionType,
    get_proper_type,
)
from mypy.typevars import fill_typevars_with_any

ACTORS = "mobula._actors.actors"
ENTITIES = "mobula._durable.entities"
ANY = AnyType(TypeOfAny.explicit)


class MobulaPlugin(Plugin):
    def get_class_decorator_hook_2(self, fullname: str) -> Callable[[ClassDefContext], bool] | None:
        return {f"{ACTORS}.actor": _add_methods, f"{ENTITIES}.entity": _add_at}.get(fullname)

    def get_attribute_hook(self, fullname: str) -> Callable[[AttributeContext], Type] | None:
        owner, _, name = fullname.rpartition(".")
        return partial(_entity_method, name) if owner == f"{ENTITIES}.EntityHandle" else None


def plugin(version: str) -> type[Plugin]:
    """The entry point for mypy."""
    return MobulaPlugin


def _add_methods(context: ClassDefContext) -> bool:
    api, cls = context.api, context.cls
    handle, remote_class = api.named_type(f"{ACTORS}.ActorHandle"), api.named_type(f"{ACTORS}.ActorClass")
    options = [Argument(Var("options"), ANY, None, ARG_STAR2)]
    add_method_to_class(api, cls, "remote", _constructor_arguments(context), handle, is_staticmethod=True)
    add_method_to_class(api, cls, "options", options, remote_class, is_staticmethod=True)
    return True


def _add_at(context: ClassDefContext) -> bool:
    api, text = context.api, context.api.named_type("builtins.str")
    key = Argument(Var("key"), text, None, ARG_POS)
    handle = api.named_type(f"{ENTITIES}.EntityHandle", [fill_typevars_with_any(context.cls.info)])
    add_method_to_class(api, context.cls, "at", [key], handle, is_staticmethod=True)
    return True


def _entity_method(name: str, context: AttributeContext) -> Type:
    """Gives a method of a handle the parameters and the result that it has in the class."""
    handle, untyped = get_proper_type(context.type), get_proper_type(context.default_attr_type)
    entity = get_proper_type(handle.args[0]) if isinstance(handle, Instance) and handle.args else None
    if not isinstance(entity, Instance) or not isinstance(untyped, Instance) or name.startswith("_"):
        return untyped
    member = entity.type.get(name)
    if (member is None and not entity.type.fallback_to_any) or (member and isinstance(member.node, Var)):
        context.api.fail(
            f'The entity "{entity.type.name}" has no method "{name}"', context.context, code=ATTR_DEFINED
        )
    method = member and member.node
    if not isinstance(method, FuncDef) or not isinstance(method.type, CallableType) or method.type.variables:
        return untyped
    signature, result = method.type, get_proper_type(method.type.ret_type)
    parameters = Parameters(signature.arg_types[1:], signature.arg_kinds[1:], signature.arg_names[1:])
    # The caller of an `async` method gets its result, like that of any other.
    returns = result.args[-1] if method.is_coroutine and isinstance(result, Instance) else result
    return untyped.copy_modified(args=[parameters, returns])


def _constructor_arguments(context: ClassDefContext) -> list[Argument]:
    """Each can also be a reference to a value of its type."""
    constructor = context.cls.info.get_method("__init__")
    signature = constructor and constructor.type
    if not isinstance(signature, CallableType) or signature.variables or context.cls.info.type_vars:
        return [Argument(Var("args"), ANY, None, ARG_STAR), Argument(Var("kwargs"), ANY, None, ARG_STAR2)]

    def or_reference(kind: Type) -> Type:
        return UnionType([kind, context.api.named_type("mobula._runtime.objects.ObjectRef", [kind])])

    parameters = list(zip(signature.arg_names, signature.arg_types, signature.arg_kinds))[1:]
    return [
        Argument(Var(name or f"_{at}"), or_reference(kind), None, passing, pos_only=name is None)
        for at, (name, kind, passing) in enumerate(parameters)
    ]
