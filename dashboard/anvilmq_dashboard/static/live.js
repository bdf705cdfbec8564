// Keeps the page up to date, and reports when the broker or the dashboard is unreachable.

import { fetchPage, patch, SessionEnded } from "./dom.js";
import { continueSearch } from "./search.js";

const MIN_INTERVAL_MS = 2_000;
const MAX_INTERVAL_MS = 10_000;

const toggle = document.querySelector("#live");
const outage = document.querySelector("#outage");
let paused = false;
let offline = false;
let updatedAt = new Date();
let latestRequest = 0;

export async function refresh() {
  if (!document.querySelector("[data-live]")) return;
  const request = ++latestRequest;
  const { status, page, error } = await fetchPage(location.href).catch((error) => ({ error }));
  // A slow poll must not overwrite the result of a later action.
  if (request !== latestRequest) return;
  // The user may have selected a row while this request was in flight.
  if (page && status === 200 && !offline && hasSelectedRows()) return;
  offline = !page || status >= 500 || status === 429;
  outage.hidden = !offline || Boolean(page && document.querySelector("main #failure"));
  if (offline) {
    const silence = error instanceof SessionEnded ? "Your session has ended" : "The dashboard is not responding";
    const problem = page?.querySelector("h1").textContent.trim() ?? silence;
    const message = `${problem}. This page shows data from ${updatedAt.toLocaleTimeString()}. Reconnecting…`;
    if (outage.textContent !== message) outage.textContent = message;
  } else {
    for (const id of ["main", "account"]) patch(document.getElementById(id), page.getElementById(id));
    document.title = page.title;
    updatedAt = new Date();
    searchIfIncomplete();
  }
  showStatus();
}

// A long search is too expensive to repeat every few seconds, so it pauses live updates.
function searchIfIncomplete() {
  if (!document.querySelector("#scan")) return;
  paused = true;
  const request = latestRequest;
  continueSearch(() => request === latestRequest);
}

/** An update could move the selected rows to another page. */
function hasSelectedRows() {
  return Boolean(document.querySelector("input[form=selection]:checked"));
}

function showStatus() {
  const isWaiting = paused || hasSelectedRows();
  const [text, tone] = offline ? ["Offline", "danger"] : isWaiting ? ["Paused", "neutral"] : ["Live", "success"];
  toggle.textContent = text;
  toggle.className = `dot ${tone}`;
  toggle.ariaPressed = String(!paused);
}

async function poll() {
  const started = performance.now();
  const selecting = !getSelection().isCollapsed || hasSelectedRows();
  if (!document.hidden && (offline || !(paused || selecting))) await refresh();
  else showStatus();
  // Poll a slow broker less often.
  setTimeout(poll, Math.min(MAX_INTERVAL_MS, Math.max(MIN_INTERVAL_MS, 10 * (performance.now() - started))));
}

export function startLiveUpdates() {
  toggle.addEventListener("click", () => {
    paused = !paused;
    showStatus();
    if (!paused) refresh();
  });
  offline = Boolean(document.querySelector("[data-offline]"));
  searchIfIncomplete();
  showStatus();
  setTimeout(poll, MIN_INTERVAL_MS);
}
