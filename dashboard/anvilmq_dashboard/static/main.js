// Starts live updates and actions, and handles keyboard shortcuts and filter forms.

import { handleActions } from "./actions.js";
import { handleCalendar } from "./calendar.js";
import { resolve } from "./dom.js";
import { handleGraphGestures } from "./graph.js";
import { startLiveUpdates } from "./live.js";

function handleShortcut(event) {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest("input, select, textarea, dialog")) return;
  if (event.key === "/") {
    event.preventDefault();
    const search = document.querySelector("[type=search]");
    if (search) search.focus();
    else openSearch();
  } else if (event.key === "j" || event.key === "k") {
    const links = [...document.querySelectorAll(".problems a, td.name > a, .node")];
    links[links.indexOf(document.activeElement) + (event.key === "j" ? 1 : -1)]?.focus();
  } else if (/^\d$/.test(event.key)) {
    document.querySelector(`[aria-keyshortcuts="${event.key}"]`)?.click();
  }
}

function openSearch() {
  // The user is already typing, and a digit would open another page.
  document.removeEventListener("keydown", handleShortcut);
  addEventListener("pageshow", () => document.addEventListener("keydown", handleShortcut));
  location.assign(resolve("/jobs#search"));
}

/** Open or close the menu or the filters, which a narrow screen hides. */
function toggleSection({ target }) {
  const button = target.closest("button[aria-expanded]");
  if (button) button.ariaExpanded = String(button.ariaExpanded !== "true");
}

function omitEmptyFields({ formData, target }) {
  if (target.method !== "get") return;
  for (const [name, value] of [...formData]) if (!value) formData.delete(name);
}

if (document.querySelector("#main")) {
  startLiveUpdates();
  handleActions();
  handleCalendar();
  handleGraphGestures();
  document.addEventListener("keydown", handleShortcut);
  document.addEventListener("click", toggleSection);
  document.addEventListener("formdata", omitEmptyFields);
}
