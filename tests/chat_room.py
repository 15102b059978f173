"""Runs the example `chat_room` on three nodes: in Chromium, and with many clients while a node is killed.

Usage: chat_room.py target/debug/mobula target/debug/examples/chat_room [CLIENTS]
"""

from __future__ import annotations

import asyncio
import json
import os
import resource
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from time import monotonic, sleep
from typing import Any

from playwright.sync_api import expect, sync_playwright
from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed

PATIENCE_S = 120
WRITERS = 12
FLAGS = [
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-gpu",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--no-proxy-server",
]


class Client:
    def __init__(self, name: str, connection: Any) -> None:
        self.name, self.connection = name, connection
        self.lines: list[str] = []
        self.present: set[str] = set()
        self.acknowledged: list[str] = []
        self.troubles: list[str] = []
        self.last_change = 0.0
        self.reading = asyncio.create_task(self.read())

    async def read(self) -> None:
        with suppress(ConnectionClosed):
            async for frame in self.connection:
                ((kind, value),) = json.loads(frame).items()
                if kind == "line":
                    self.lines.append(value["text"])
                elif kind == "presence":
                    for name, has_joined in value:
                        (self.present.add if has_joined else self.present.remove)(name)
                    self.last_change = monotonic()
                else:
                    (self.acknowledged if kind == "sent" else self.troubles).append(value)

    async def write(self, count: int) -> None:
        with suppress(ConnectionClosed):
            for number in range(count):
                await self.connection.send(f"{self.name} {number}")
                await until(lambda: len(self.acknowledged) > number or self.reading.done())  # noqa: B023


async def until(holds: Callable[[], object]) -> None:
    began = monotonic()
    while not holds():
        assert monotonic() - began < PATIENCE_S, "the condition does not come to hold"
        await asyncio.sleep(0.01)


async def crowd(port: int, count: int, victim: int) -> None:
    url = f"ws://127.0.0.1:{port}/rooms/crowd"
    clients = [Client(str(it), await connect(f"{url}/{it}", proxy=None)) for it in range(count)]
    await until(lambda: all(len(it.present) == count for it in clients))
    writers = clients[:WRITERS]
    writing = asyncio.gather(*(it.write(10) for it in writers))
    await until(lambda: all(len(it.acknowledged) >= 3 for it in writers))
    os.kill(victim, signal.SIGKILL)
    killed = monotonic()
    await until(lambda: any(it.reading.done() for it in clients))

    def living() -> list[Client]:
        return [it for it in clients if not it.reading.done()]

    def is_presence_right() -> bool:
        names = {it.name for it in living()}
        return all(it.present == names for it in living())

    await until(is_presence_right)
    await writing
    acknowledged = {line for it in writers for line in it.acknowledged}
    await until(lambda: all(acknowledged <= set(it.lines) for it in living()))
    for client in living():
        assert not client.troubles, client.troubles
        for writer in writers:
            numbers = [int(line.split()[1]) for line in client.lines if line.split()[0] == writer.name]
            assert numbers == list(range(len(numbers))), (client.name, writer.name, numbers)
    took = max(it.last_change for it in living()) - killed
    print(
        f"{len(living())} of {count} clients got all {len(acknowledged)} lines, and presence in {took:.2f} s"
    )


def browse(port: int, chromium: str) -> None:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=FLAGS)
        anna, ben = browser.new_page(), browser.new_page()
        expect.set_options(timeout=PATIENCE_S * 1000)
        anna.goto(f"http://127.0.0.1:{port}/?name=anna")
        ben.goto(f"http://127.0.0.1:{port}/?name=ben")
        for page in anna, ben:
            expect(page.get_by_role("status")).to_have_text("In lobby: anna, ben")
        anna.get_by_label("Your line").fill("<b>hello</b>")
        anna.keyboard.press("Enter")
        expect(ben.get_by_role("log")).to_have_text("anna: <b>hello</b>")
        expect(anna.get_by_label("Your line")).to_have_value("")
        anna.close()
        expect(ben.get_by_role("status")).to_have_text("In lobby: ben")
    print("the page works in Chromium")


def main(mobula: str, example: str, clients: str = "60") -> None:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 65_536), hard))
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = [os.path.abspath(mobula), "run", "--dashboard=0", "--", os.path.abspath(example), str(port)]
    with tempfile.TemporaryDirectory() as folder:
        log = Path(folder, "log")
        with open(log, "w") as out, subprocess.Popen(command, cwd=folder, stdout=out, stderr=out) as launcher:
            try:
                while log.read_text().count(f"127.0.0.1:{port}") < 3:
                    assert launcher.poll() is None
                    sleep(0.05)
                if chromium := shutil.which("chromium"):
                    browse(port, chromium)
                else:
                    print("SKIPPED: chat_room.py needs Chromium (apt install chromium)")
                victim = int(Path(folder, ".mobula/nodes/node-1/pid").read_text())
                asyncio.run(crowd(port, int(clients), victim))
            except BaseException:
                print(log.read_text(), file=sys.stderr)
                raise
            finally:
                launcher.terminate()


if __name__ == "__main__":
    main(*sys.argv[1:])
