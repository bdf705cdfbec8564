// The broker examines a limited number of jobs per request. This module requests more until the page is full.

import { fetchPage } from "./dom.js";

export async function continueSearch(isCurrent) {
  const note = document.querySelector("#scan");
  const results = document.querySelector("tbody");
  const next = document.querySelector("[rel=next]");
  let scanned = Number(note.dataset.scanned);
  while (next.isConnected && results.rows.length < Number(note.dataset.pageSize)) {
    note.textContent = `Searching… up to ${scanned.toLocaleString("en")} jobs examined.`;
    const { status, page } = await fetchPage(next.href).catch(() => ({}));
    if (!isCurrent()) return;
    if (status !== 200) {
      note.textContent = "The search was interrupted. Go to the next page to continue it.";
      return;
    }
    results.append(...page.querySelectorAll("tbody tr"));
    scanned += Number(page.querySelector("#scan")?.dataset.scanned ?? 0);
    const following = page.querySelector("[rel=next]");
    if (following) next.href = following.getAttribute("href");
    else next.remove();
  }
  note.textContent = results.rows.length ? "Live updates are paused for this search." : "No jobs match.";
}
