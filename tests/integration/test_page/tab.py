"""A tab of the browser as a person uses it: by what things are called."""

import os
from pathlib import Path

from playwright.async_api import expect

PASSWORD = "sésame: 1"
PATIENCE = 120_000
"""Milliseconds for everything that is waited for."""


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

    async def ask(self, sql):
        await self.field("SQL").fill(sql)
        await self.click("Run query")

    async def cells(self, *texts):
        await expect(self.page.locator(".rows td")).to_have_text(list(texts), timeout=PATIENCE)

    async def download(self, button):
        async with self.page.expect_download() as coming:
            await self.click(button)
        return await (await coming.value).path()

    async def picture(self, name):
        """Saves what is shown into the folder that PAGE_PICTURES names, if it names one."""
        if folder := os.environ.get("PAGE_PICTURES"):
            await self.page.screenshot(path=Path(folder, f"{name}.png"), animations="disabled")
