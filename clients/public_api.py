"""Prints the public names of the `quorate` package on the module search path, so that two releases can be compared."""

import inspect
import re
from collections.abc import Iterator

import quorate

# Only the library can call a constructor that takes one of its internal objects.
INTERNAL_PARAMETERS = {"connection", "core", "session", "store"}


def is_public(name: str) -> bool:
    return not name.startswith("_") or name.endswith("__")


def parameters(function: object) -> list[str]:
    return list(filter(is_public, inspect.signature(function).parameters)) if inspect.isfunction(function) else []


def members(cls: type) -> Iterator[str]:
    """Lists the public base classes, attributes and methods, with the parameters of each method."""
    yield from (f": {base.__name__}" for base in cls.__mro__ if not base.__module__.startswith("quorate._"))
    yield from (f": {name}" for name in quorate.__all__ if getattr(quorate, name) in cls.__mro__)
    for base in (base for base in cls.__mro__ if re.match(r"quorate\.(?!_proto)", base.__module__)):
        yield from (f".{name}" for name in inspect.get_annotations(base) if is_public(name))
        # Instance attributes cannot be inspected without an instance.
        yield from (f".{name}" for name in re.findall(r"\bself\.([a-z]\w*)", inspect.getsource(base)))
        for name, member in vars(base).items():
            # The interpreter adds special attributes, such as __dict__, that are not methods.
            is_listed = is_public(name) if inspect.isfunction(member) else not name.startswith("_")
            names = parameters(getattr(cls, name, None))
            if is_listed and not (name == "__init__" and INTERNAL_PARAMETERS.intersection(names)):
                yield f".{name}"
                yield from (f".{name}({parameter})" for parameter in names)


for module in [quorate, *filter(inspect.ismodule, (getattr(quorate, name) for name in quorate.__all__))]:
    for name in module.__all__:
        item = getattr(module, name)
        details = members(item) if inspect.isclass(item) else (f"({parameter})" for parameter in parameters(item))
        for detail in ["", *details]:
            print(f"{module.__name__}.{name}{detail}")
