"""A tab of the browser as a person uses it: by what things are called."""

import os
import shutil
from pathlib import Path

from playwright.async_api import expect

PASSWORD = "sésame: 1"
PATIENCE = 120_000
"""Milliseconds for everything that is waited for."""
OFFLINE = [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
]
_MARKED = """element => {
    const { session } = ace.edit(element);
    const marker = Object.values(session.getMarkers()).find(({ clazz }) => clazz === "sql-error");
    return marker && session.getTextRange(marker.range);
}"""
_DRAWN = """canvas => {
    const { scales, data } = Chart.getChart(canvas);
    return [scales.x.type, Object.fromEntries(data.datasets.map((one) => [one.label, one.data.map(({ y }) => y)]))];
}"""


def find_chromium():
    return next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)


async def shows(place, *texts):
    for text in texts:
        await expect(place).to_contain_text(text, timeout=PATIENCE)


async def there_are(count, things):
    await expect(things).to_have_count(count, timeout=PATIENCE)


class Tab:
    def __init__(self, page):
        self.page = page
        self.main = page.get_by_role("main")
        self.dialog = page.get_by_role("dialog")
        self.editor = page.get_by_role("textbox", name="SQL")
        self.banner = page.locator("#connection")

    def card(self, title):
        return self.page.get_by_role("region", name=title, exact=True)

    def field(self, label):
        return self.page.get_by_label(label, exact=True).and_(self.page.locator("input, select, textarea"))

    def button(self, name, within=None):
        return (within or self.page).get_by_role("button", name=name, exact=True)

    def server(self, name):
        return self.page.get_by_role("listitem", name=name, exact=True)

    def row(self, text):
        return self.page.get_by_role("row").filter(has_text=text)

    async def click(self, name, within=None):
        await self.button(name, within).click()

    async def follow(self, link):
        await self.page.get_by_role("link", name=link).first.click()

    async def confirm(self, verb):
        await self.click(verb, self.dialog)
        await there_are(0, self.dialog)

    async def log_in(self, name, password=PASSWORD):
        await self.field("Name").fill(name)
        await self.field("Password or token").fill(password)
        await self.page.keyboard.press("Enter")

    async def write(self, sql):
        """Replaces the text of the SQL editor."""
        await self.editor.press("Control+a")
        await self.page.keyboard.press("Delete")
        await self.page.keyboard.insert_text(sql)

    async def sql(self):
        return await self.page.locator(".editor").evaluate("element => ace.edit(element).getValue()")

    async def marked(self):
        """The text that the editor marks as an error."""
        await there_are(1, self.page.locator(".editor .ace_gutter-cell.ace_error"))
        return await self.page.locator(".editor").evaluate(_MARKED)

    async def drawn(self):
        """The chart's type of x axis, and the y values of each series."""
        return await self.page.locator("canvas").evaluate(_DRAWN)

    async def ask(self, sql):
        await self.write(sql)
        await self.click("Run query")

    async def cells(self, *texts):
        await expect(self.page.locator(".rows td")).to_have_text(list(texts), timeout=PATIENCE)

    async def download(self, button):
        async with self.page.expect_download() as coming:
            await self.click(button)
        return await (await coming.value).path()

    async def picture(self, name, part=None):
        """Saves what is shown into the folder that PAGE_PICTURES names, if it names one."""
        if folder := os.environ.get("PAGE_PICTURES"):
            await (part or self.page).screenshot(path=Path(folder, f"{name}.png"), animations="disabled")
