"""Runs clients/scenarios.json, which the Rust and Go libraries also run, against both Python clients.

Each verb is a method of `Runner`, so an unknown verb or argument raises an error.
"""

import asyncio
import inspect
import json
import shutil
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import grpc
import pytest
import quorate
from conftest import PROGRAMS, run
from quorate import QuorateError, Share, _threads, aio, op
from quorate.testing import Member

SCENARIOS = json.loads((Path(__file__).parents[2] / "scenarios.json").read_text(encoding="utf-8"))["scenarios"]
Result = dict[str, Any]


class Refusal(Exception):
    pass


def recorders(module: Any, methods: set[str]) -> list[Any]:
    """Return one interceptor of `grpc` or `grpc.aio` for each kind of call."""

    def record(_: object, continuation: Any, details: Any, request: Any) -> Any:
        methods.add(details.method.decode() if isinstance(details.method, bytes) else details.method)
        return continuation(details, request)

    async def record_async(*args: Any) -> Any:
        return await record(*args)

    kinds = {"unary_unary": "UnaryUnary", "unary_stream": "UnaryStream", "stream_stream": "StreamStream"}
    function = record if module is grpc else record_async
    return [
        type("Recorder", (getattr(module, f"{kind}ClientInterceptor"),), {f"intercept_{name}": function})()
        for name, kind in kinds.items()
    ]


async def done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


def compares(values: dict[str, str | None] | None) -> list[op.Compare]:
    return [op.absent(key) if value is None else op.value(key, "==", value) for key, value in (values or {}).items()]


def puts(values: dict[str, str] | None) -> list[op.RequestOp]:
    return [op.put(key, value) for key, value in (values or {}).items()]


def items(kvs: Any) -> Result:
    return {"items": [f"{kv.key.decode()}={kv.value.decode()}" for kv in kvs]}


class Runner:
    def __init__(self, members: dict[str, Member], cleanup: AsyncExitStack, backup: Path, *, is_async: bool) -> None:
        self.members, self.cleanup, self.backup, self.is_async = members, cleanup, backup, is_async
        self.handles: dict[str, Any] = {}
        self.methods: set[str] = set()
        self.clients = {name: self.connect(name) for name in members}
        self.client = self.clients["a"]

    def connect(self, name: str) -> Any:
        interceptors = recorders(grpc.aio if self.is_async else grpc, self.methods)
        client = (aio if self.is_async else quorate).Client(self.members[name].endpoint, interceptors=interceptors)
        self.cleanup.push_async_callback(lambda: done(client.close()))
        return client

    def keys(self, via: str = "", on: str = "a", idempotency_key: str = "") -> Any:
        keys = self.handles[via] if via else self.clients[on]
        return keys.with_idempotency_key(idempotency_key) if idempotency_key else keys

    def start(self, work: Callable[[], Awaitable[Any]]) -> asyncio.Task[Any]:
        return asyncio.create_task(work() if self.is_async else asyncio.to_thread(_threads.run, work()))

    async def check(self, step: Result) -> None:
        arguments = {f"{name}_" if name in ("as", "if") else name: value for name, value in step.items()}
        verb, want = getattr(self, f"do_{arguments.pop('do')}"), arguments.pop("want", {})
        end = time.monotonic() + (60 if arguments.pop("eventually", False) else 0)
        while True:
            try:
                result = await verb(**arguments) or {}
            except QuorateError as error:
                result = {"error": error.reason.name, "outcome": error.outcome.name, "message": error.message}
                if error.blocking_key:
                    result["blocker"] = error.blocking_key.decode()[: len(want.get("blocker", ""))]
                if cause := error.abort_cause:
                    result |= {"participant": cause.participant, "cause": cause.kind.name}
            if ("error" in result) == ("error" in want) and all(item in list(result.items()) for item in want.items()):
                return
            assert time.monotonic() < end, f"{step} gave {result}"
            await asyncio.sleep(0.02)

    async def do_put(self, key: str, value: str, **options: str) -> None:
        await done(self.keys(**options).put(key, value))

    async def do_get(self, key: str, on: str = "a") -> Result:
        kv = await done(self.clients[on].get(key))
        return {"value": kv.value.decode(), "version": kv.version} if kv else {"value": None, "version": 0}

    async def do_causal_get(self, key: str) -> Result:
        kv = await done(self.client.get(key, consistency="causal"))
        return {"value": kv.value.decode() if kv else None}

    async def do_advance(self, on: str) -> None:
        source = self.connect(on)
        await done(source.get("any"))
        self.client.advance_session(source.session_token)

    async def do_watch(self, key: str, as_: str) -> None:
        self.handles[as_] = await done(self.client.watch(key))

    async def do_event(self, handle: str) -> Result:
        event = await done(self.handles[handle].next(60))
        return items([event.kv] if event else [])

    async def do_count(self, prefix: str) -> Result:
        return {"count": await done(self.client.count(prefix))}

    async def do_txn(self, if_: Any = None, put: Any = None, delete: Any = (), **options: str) -> Result:
        result = await done(self.keys(**options).txn(*puts(put), *map(op.delete, delete), when=compares(if_)))
        return {"succeeded": result.succeeded}

    async def do_execute(self, shares: list[Result], **options: str) -> None:
        built = [Share(one["participant"], *puts(one.get("put")), when=compares(one.get("if"))) for one in shares]
        await done(self.keys(**options).execute(*built))

    async def do_lock(
        self,
        name: str,
        as_: str,
        mode: str = "exclusive",
        permits: int = 0,
        wait_ms: int | None = None,
        background: bool = False,
    ) -> None:
        options = {"exclusive": {}, "shared": {"shared": True}, "semaphore": {"permits": permits}}[mode]
        method = self.client.try_lock if wait_ms == 0 else self.client.lock

        async def lock() -> Any:
            return await done(method(name, ttl=60, timeout=wait_ms / 1000 if wait_ms else None, **options))

        self.handles[as_] = self.start(lock) if background else await lock()

    async def do_join(self, handle: str) -> None:
        self.handles[handle] = await asyncio.wait_for(self.handles[handle], 60)

    async def do_release(self, handle: str) -> None:
        await done(self.handles[handle].release())

    async def do_fence(self, handle: str, as_: str) -> None:
        self.handles[as_] = self.connect("a").with_fence(self.handles[handle].fence)

    async def do_update(self, add: dict[str, int], **options: Any) -> Result:
        return await self.update("update", {(key,): delta for key, delta in add.items()}, **options)

    async def do_update_across(self, add: dict[str, dict[str, int]], **options: Any) -> Result:
        deltas = {(name, key): delta for name, keys in add.items() for key, delta in keys.items()}
        return await self.update("update_across", deltas, **options)

    async def update(
        self, method: str, deltas: Any, workers: int = 1, interfere: Any = None, refuse: bool = False, **options: str
    ) -> Result:
        attempts = []

        async def add(update: Any) -> None:
            attempts.append(update)
            values = {place: int(await done(update.get(*place)) or 0) for place in deltas}
            for key, value in (interfere or {}).items() if attempts[0] is update else ():
                await done(self.client.put(key, value))
            for place, delta in deltas.items():
                update.put(*place, str(values[place] + delta))
            if refuse:
                raise Refusal

        async def work() -> None:
            function = add if self.is_async else lambda update: _threads.run(add(update))
            # The timeout covers all attempts, and conflicting workers need many on a busy machine.
            await done(getattr(self.keys(**options), method)(function, timeout=60))

        try:
            await asyncio.gather(*(self.start(work) for _ in range(workers)))
        except Refusal:
            return {"refused": True, "attempts": len(attempts)}
        return {"attempts": len(attempts)}

    async def do_scan(self, prefix: str, page_size: int, as_: str) -> None:
        self.handles[as_] = self.client.scan(prefix, page_size=page_size)

    async def do_next(self, handle: str, count: int) -> Result:
        step = anext if self.is_async else next
        return items(filter(None, [await done(step(self.handles[handle], None)) for _ in range(count)]))

    async def do_cache(self, prefix: str, as_: str) -> None:
        self.handles[as_] = await done(self.client.cache(prefix))

    async def do_snapshot(self, handle: str) -> Result:
        return items(self.handles[handle].snapshot().values())

    async def do_sync(self, handle: str) -> Result:
        return items((await done(self.handles[handle].sync())).values())

    async def do_churn(self, handle: str, keys: list[str], rounds: int) -> Result:
        async def write() -> None:
            for number in range(1, rounds + 1):
                await done(self.client.txn(*puts(dict.fromkeys(keys, str(number)))))

        writer, torn, values, end = self.start(write), 0, set(), time.monotonic() + 60
        while values != {str(rounds).encode()}:
            assert time.monotonic() < end, f"the cache stopped at {values}"
            snapshot = self.handles[handle].snapshot()
            await asyncio.sleep(0)
            values = {snapshot[key].value for key in keys}
            torn += len(values) > 1
        await writer
        return {"torn": torn}

    async def do_calls(self, method: str) -> Result:
        return {"seen": method in self.methods}

    async def do_compact(self) -> None:
        await done(self.client.compact((await done(self.client.status())).revision))

    async def do_backup(self) -> None:
        run(PROGRAMS / "quorate-backup", "--endpoints", self.members["a"].endpoint, "save", self.backup)

    async def do_restore(self) -> None:
        await self.do_wipe(f"--restore-from={self.backup}")

    async def do_wipe(self, *flags: str) -> None:
        self.members["a"].stop()
        shutil.rmtree(self.members["a"].data_dir)
        await asyncio.to_thread(self.members["a"].start, *flags)

    async def do_stop(self) -> None:
        self.members["a"].stop()

    async def do_start(self) -> None:
        await asyncio.to_thread(self.members["a"].start)


@pytest.fixture(scope="module", params=["blocking", "asyncio"])
def library(request: pytest.FixtureRequest) -> Iterator[tuple[dict[str, Member], bool]]:
    with Member() as a, Member() as b:
        settings = [f"participant/a={a.endpoint}", f"participant/b={b.endpoint}"]
        for member in a, b:
            run(PROGRAMS / "quoratectl", "--endpoints", member.admin_endpoint, "settings", "set", *settings)
        yield {"a": a, "b": b}, request.param == "asyncio"


def play(library: tuple[dict[str, Member], bool], steps: list[Result], directory: Path) -> None:
    async def main() -> None:
        async with AsyncExitStack() as cleanup:
            runner = Runner(library[0], cleanup, directory / "backup.db", is_async=library[1])
            for step in steps:
                await runner.check(step)

    asyncio.run(main())


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario["name"])
def test_scenario(library: tuple[dict[str, Member], bool], scenario: Result, tmp_path: Path) -> None:
    play(library, scenario["steps"], tmp_path)


def test_a_missing_feature_or_a_wrong_result_fails(library: tuple[dict[str, Member], bool], tmp_path: Path) -> None:
    for step, failure in [
        ({"do": "barrier"}, AttributeError),
        ({"do": "put", "key": "k", "value": "", "color": "red"}, TypeError),
        ({"do": "get", "key": "missing", "want": {"color": None}}, AssertionError),
        ({"do": "put", "key": "", "value": ""}, AssertionError),
    ]:
        with pytest.raises(failure):
            play(library, [step], tmp_path)


@pytest.mark.parametrize("name", aio.__all__)
def test_both_clients_have_the_same_methods(name: str) -> None:
    def methods(kind: type) -> dict[str, list[tuple[str, Any]]]:
        public = {name: getattr(kind, name) for name in dir(kind) if name == "__init__" or not name.startswith("_")}
        if kind.__name__ != "Client":
            del public["__init__"]
        public.pop("connect", None)  # The constructor of the blocking client connects.
        signatures = {name: inspect.signature(getattr(item, "fget", item)) for name, item in public.items()}
        return {name: [(p.name, p.default) for p in one.parameters.values()] for name, one in signatures.items()}

    assert methods(getattr(aio, name)) == methods(getattr(quorate, name))
