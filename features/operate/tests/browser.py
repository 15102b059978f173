"""Clicks through the dashboards of the example `shop` and of a Python cluster in Chromium.

Usage: browser.py target/debug/operate_fixture [DIRECTORY FOR SCREENSHOTS]

The fixture must be built with all features. The Python cluster needs the package `mobula` in this Python.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from playwright.sync_api import Page, expect, sync_playwright

TIMEOUT_MS = 90_000
# An actor that is mostly idle can escape all samples of a recording.
RECORDINGS_MAX = 10
TOUR = Path(__file__).resolve().parents[3] / "examples/tour/app.py"
FAILING = """import mobula

@mobula.task
def divide(n):
    print("<b>dividing</b> by", n)
    return 1 / n

mobula.get(divide.remote(0))
"""
MAILER = """import mobula

class Mailer:
    def send(self, text: str):
        return text

mobula.serving.start(Mailer, name="outbox", listen=0, detached=True)
mobula.get(mobula.actor(Mailer, name="mailer", detached=True).remote().send.remote("hello"))
"""
# The names of Mobula's own actors, modules and generic types.
INTERNAL_NAME = re.compile(r"mobula[._:]\w|Python[A-Z]|[A-Z]\w+<[A-Z]|Supervisor\b|Lease\b")
FLAGS = [
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-gpu",
    "--disable-quic",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--no-first-run",
    "--no-proxy-server",
]


@contextmanager
def dashboard(command: list[str], directory: str) -> Iterator[str]:
    """Runs a command and yields the address of the dashboard that it prints."""
    with subprocess.Popen(
        command, cwd=directory, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            assert process.stderr
            yield next(line for line in process.stderr if "dashboard is at" in line).split()[-1]
        finally:
            process.terminate()


def screenshot(page: Page, name: str) -> None:
    if len(sys.argv) > 2:
        page.mouse.move(600, 5)
        page.screenshot(path=Path(sys.argv[2]) / f"dashboard-{name}.png", full_page=True)


def click(page: Page, link: str) -> None:
    page.get_by_role("link", name=link).first.click()


def overview_shows_nodes_and_failures(page: Page) -> None:
    expect(page.locator(".node .badge")).to_have_text(["alive"] * 3)
    failures = page.get_by_role("table", name="Latest failures")
    expect(failures.get_by_role("row").nth(3)).to_contain_text("<h1>502 Bad Gateway</h1>")
    expect(page.locator("h1")).to_have_count(1)
    expect(page.locator(".chart .axis.x").first).to_have_text(re.compile(r"(\d\d:\d\d:\d\d){2}"))
    screenshot(page, "overview")


def two_clicks_explain_an_actor_that_is_not_running(page: Page) -> None:
    click(page, "No node has room")
    expect(page.locator("h1")).to_have_text("Waiting")
    click(page, "shop.recommender")
    expect(page.locator(".verdict")).to_contain_text("shop.recommender is not running")
    expect(page.get_by_role("cell", name="too small")).to_have_count(3)
    screenshot(page, "why")


def actors_are_sorted_and_filtered(page: Page) -> None:
    click(page, "Actors")
    click(page, "Mailbox")
    rows = page.get_by_role("table", name="Most active").locator("tbody tr")
    expect(rows.first).to_contain_text("shop/mailer")
    page.get_by_label("Filter").fill("Cart")
    expect(rows).to_have_count(6)


def a_flame_graph_can_be_zoomed(page: Page) -> None:
    click(page, "shop/carts/cart-1")
    click(page, "Flame graph")
    again = page.get_by_role("link", name="Record again")
    for _ in range(RECORDINGS_MAX):
        expect(again).to_be_visible()
        if page.locator(".flame").count():
            break
        again.click()
        expect(again).to_be_hidden()
    screenshot(page, "flame")
    page.locator(".flame a").nth(1).press("Enter")
    expect(page.locator(".flame a").first).not_to_have_text("all")
    click(page, "Reset zoom")
    expect(page.locator(".flame a").first).to_have_text("all")


def the_theme_is_remembered(page: Page) -> None:
    page.get_by_role("button", name="Dark theme").click()
    page.reload()
    expect(page.locator("html")).to_have_css("color-scheme", "dark")
    click(page, "Trees")
    expect(page.get_by_role("table", name="All trees")).to_contain_text("cart-5")
    screenshot(page, "trees")


def the_keyboard_reaches_every_page(page: Page) -> None:
    for key, name in zip("1234567890l", page.locator("nav a").all_text_contents(), strict=True):
        page.keyboard.press(key)
        expect(page.locator("h1")).to_have_text(re.compile(name, re.IGNORECASE))
    page.keyboard.type("/payments\n")
    expect(page.locator("h1")).to_have_text("shop/payments")
    expect(page.get_by_role("table", name="Log")).to_contain_text("starting again")


def the_focus_survives_a_refresh(page: Page) -> None:
    facts = page.locator(".facts")
    facts.get_by_role("link").first.focus()
    expect(facts).not_to_have_text(facts.text_content() or "")
    expect(facts.get_by_role("link").first).to_be_focused()


def a_token_signs_in(page: Page) -> None:
    for token, result in [("wrong", "not accepted"), ("the-right-token", "3 nodes")]:
        page.get_by_label("Access token").fill(token)
        page.get_by_role("button", name="Sign in").click()
        expect(page.locator("main")).to_contain_text(result)


def check(page: Page, fixture: str, directory: str) -> None:
    with dashboard([fixture, "run", "--dashboard=0", "--", fixture, "shop"], directory) as url:
        page.goto(url)
        overview_shows_nodes_and_failures(page)
        two_clicks_explain_an_actor_that_is_not_running(page)
        actors_are_sorted_and_filtered(page)
        a_flame_graph_can_be_zoomed(page)
        the_theme_is_remembered(page)
        the_keyboard_reaches_every_page(page)
        the_focus_survives_a_refresh(page)
        Path(directory, "tokens").write_text("the-right-token\n")
        with dashboard([fixture, "dash", "--listen=0", "--tokens=tokens"], directory) as guarded:
            page.goto(guarded)
            a_token_signs_in(page)
        expect(page.get_by_role("status")).to_contain_text("cannot be reached")


def check_python(page: Page, directory: str) -> None:
    mobula = str(Path(sys.executable).with_name("mobula"))
    if not Path(mobula).exists():
        print("SKIPPED: browser.py::check_python needs mobula (pip install ./python)")
        return
    command = [mobula, "run", "--dashboard=0", "--", mobula, "node", "--python", sys.executable]
    with dashboard(command, directory) as url:
        page.goto(url)
        expect(page.locator(".node .badge")).to_have_text(["alive"] * 3)
        one_click_shows_the_traceback_of_an_ended_script(page, directory)
        the_tour_shows_its_task_pipeline_and_service(page, directory)


def one_click_shows_the_traceback_of_an_ended_script(page: Page, directory: str) -> None:
    Path(directory, "failing.py").write_text(FAILING)
    subprocess.run([sys.executable, "failing.py"], cwd=directory, stderr=subprocess.DEVNULL, check=False)
    click(page, "ZeroDivisionError")
    for text in ("line 6, in divide", "<b>dividing</b> by 0"):
        expect(page.locator("main")).to_contain_text(text)
    screenshot(page, "task")


def the_tour_shows_its_task_pipeline_and_service(page: Page, directory: str) -> None:
    with subprocess.Popen([sys.executable, TOUR], cwd=directory, stdout=subprocess.DEVNULL) as script:
        try:
            for link, text in [("Tasks", "square"), ("Tasks", "1,000 rows"), ("Services", "Scorer")]:
                page.get_by_role("navigation").get_by_role("link", name=link).click()
                expect(page.locator("main")).to_contain_text(text)
            click(page, "Scorer")
            expect(page.get_by_role("table", name="Replicas")).to_contain_text("replica-1")
            screenshot(page, "service")
            page.get_by_role("navigation").get_by_role("link", name="Tasks").click()
            expect(page.locator(".timeline")).to_be_visible()
            screenshot(page, "timeline")
            page.locator(".timeline").get_by_role("link", name="square").first.focus()
            page.keyboard.press("Enter")
            expect(page.locator("h1")).to_have_text("square")
            no_page_names_a_type_of_mobula(page, directory)
            a_phone_needs_no_scrolling_sideways(page)
        finally:
            script.terminate()


def no_page_names_a_type_of_mobula(page: Page, directory: str) -> None:
    subprocess.run([sys.executable, "-c", MAILER], cwd=directory, check=True)
    navigation, content = page.get_by_role("navigation"), page.locator("#content")
    expected = {"Actors": "mailer", "Services": "outbox", "Trees": "outbox"}
    for name in navigation.get_by_role("link").all_text_contents():
        navigation.get_by_role("link", name=name).click()
        expect(page.locator("h1")).to_have_text(re.compile(name, re.IGNORECASE))
        expect(content).to_contain_text(expected.get(name, re.compile(r"\w")))
        assert not INTERNAL_NAME.findall(shown := content.inner_text()), shown


def a_phone_needs_no_scrolling_sideways(page: Page) -> None:
    page.set_viewport_size({"width": 390, "height": 800})
    overflowing = "all => all.filter(it => it.scrollWidth > it.clientWidth).length"
    for link, text in [("Services", "Scorer"), ("Logs", "the node has started"), ("Tasks", "division")]:
        page.get_by_role("navigation").get_by_role("link", name=link).click()
        expect(page.locator("h1")).to_have_text(link)
        expect(page.locator("#content")).to_contain_text(text)
        assert page.locator("html, .card, td").evaluate_all(overflowing) == 0, link
        assert page.locator("#content").evaluate("it => it.offsetTop") < 240, link
    screenshot(page, "phone")


def main() -> None:
    chromium = shutil.which("chromium")
    if not chromium:
        print("SKIPPED: browser.py needs Chromium (apt install chromium)")
        return
    expect.set_options(timeout=TIMEOUT_MS)
    with sync_playwright() as playwright, tempfile.TemporaryDirectory() as directory:
        browser = playwright.chromium.launch(executable_path=chromium, args=FLAGS)
        page = browser.new_page(viewport={"width": 1360, "height": 560}, locale="en-GB")
        page.set_default_timeout(TIMEOUT_MS)
        errors: list[str] = []
        page.on("pageerror", lambda error: errors.append(error.message))
        check(page, str(Path(sys.argv[1]).resolve()), directory)
        with tempfile.TemporaryDirectory() as python_directory:
            check_python(page, python_directory)
        assert not errors, errors
    print("passed")


if __name__ == "__main__":
    main()
