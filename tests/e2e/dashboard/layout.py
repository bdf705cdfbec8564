"""The screens and dialogs whose layout is checked, and a check for controls that are cut off."""

from playwright.async_api import expect

SCREENS = {"phone": {"width": 390, "height": 844}, "desktop": {"width": 1280, "height": 800}}
DIALOGS = {
    "queue": [["Add job…"], ["Edit…"], ["Pause"]],
    "failed-jobs": [["Delete all…"], ["Retry all…"]],
    "failed-job": [["Edit payload…"], ["Add a copy…"], ["Delete"]],
    "waiting-job": [["Cancel"]],
    "nested-graph": [["Review…"], ["Cancel"]],
    "failed-loop": [["Retry"], ["Mark as done…"], ["Retry from here"]],
    "template": [["Run…"]],
    "groups": [["Skip"]],
    "calendar": [["Repair…"], ["Repair…", "Show plan"], ["Backfill…"], ["Suspend"]],
    "calendar-day": [["Mark as done…"]],
}
"""The buttons that lead to each dialog, by the name of their page."""

_FIND_CUT_OFF = """() => {
  const scope = document.querySelector("dialog[open]") ?? document.body;
  const elements = scope.querySelectorAll("button, .button, input, select, textarea, .notice, .badge");
  return [...elements].filter((element) => {
    if (!element.checkVisibility() || element.closest(".graph, .skip-link")) return false;
    const box = element.getBoundingClientRect();
    const frame = element.parentElement.closest(".panel, .sidebar, body").getBoundingClientRect();
    const isOutside = box.left < frame.left - 1 || box.right > Math.min(frame.right, innerWidth) + 1;
    const overflows = element.matches("button, .notice") && element.scrollWidth > element.clientWidth + 1;
    return (isOutside && !element.closest("#selection")) || overflows;
  }).map((element) => element.outerHTML.slice(0, 120));
}"""


async def open_dialog(page, path, buttons):
    await page.goto(path)
    for name in buttons:
        async with page.expect_response(lambda response: response.request.method == "POST"):
            await page.get_by_role("button", name=name, exact=True).first.click()
        await expect(page.locator("dialog[open] [data-dialog]")).to_be_visible()
        await expect(page.locator("[aria-busy], [data-continue]")).to_have_count(0)


async def cut_off_controls(page):
    return await page.evaluate(_FIND_CUT_OFF)
