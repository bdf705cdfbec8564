// Fetches pages from the server and merges them into the document.

const TIMEOUT_MS = 40_000;

/** Thrown instead of leaving a page that has an open form. */
export class SessionEnded extends Error {}

/** Return the status and parsed document of a URL. If the session has ended, go to the sign-in form instead. */
export async function fetchPage(url, method = "GET", body = undefined) {
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const response = await fetch(url, { method, body, signal }).catch(async (error) => {
    // A proxy whose session has ended redirects to another origin, which only a navigation can follow.
    const probe = await fetch(location.href, { redirect: "manual", signal });
    if (probe.type !== "opaqueredirect") throw error;
    return signIn();
  });
  const html = await response.text();
  const isDashboardPage = html.includes('<main id="main"');
  if (response.redirected && isDashboardPage) {
    location.assign(response.url);
    return new Promise(() => {});
  }
  if (isDashboardPage) return { status: response.status, page: new DOMParser().parseFromString(html, "text/html") };
  if (response.redirected || [401, 403].includes(response.status)) return signIn();
  throw new Error(`Unexpected response with status ${response.status}`);
}

/** Reload the page, which leads to the sign-in form of the dashboard or of a proxy. */
function signIn() {
  if (document.querySelector("dialog[open] :is(textarea, select, input:not([type=hidden]))")) throw new SessionEnded();
  location.reload();
  return new Promise(() => {});
}

/** Return the URL of a path, which starts at the dashboard's root, under any base path. */
export function resolve(path) {
  return document.querySelector("a.brand").href + path.slice(1);
}

/** Make `current` match `next` while keeping focus, scroll positions, typed filters and expanded sections. */
export function patch(current, next) {
  if (current.isEqualNode(next)) return;
  if (current.nodeType !== Node.ELEMENT_NODE) {
    current.nodeValue = next.nodeValue;
    return;
  }
  if (current.hasAttribute("data-preserve")) return;
  for (const name of new Set([...current.getAttributeNames(), ...next.getAttributeNames()])) {
    const value = next.getAttribute(name);
    if (name === "open" || value === current.getAttribute(name)) continue;
    if (value === null) current.removeAttribute(name);
    else current.setAttribute(name, value);
  }
  patchChildren(current, next);
}

function patchChildren(current, next) {
  const unused = Map.groupBy(current.childNodes, identity);
  const children = [...next.childNodes].map((child) => {
    const existing = unused.get(identity(child))?.shift();
    if (existing) patch(existing, child);
    return existing ?? child;
  });
  for (const node of [...unused.values()].flat()) node.remove();
  let position = current.firstChild;
  for (const child of children) {
    // Moving an element resets its focus and scroll position, so move the surrounding text instead.
    while (child instanceof Element && position instanceof Text) {
      const text = position;
      position = text.nextSibling;
      text.remove();
    }
    if (child === position) position = position.nextSibling;
    else current.insertBefore(child, position);
  }
}

// A form's action is part of its identity, so that a focused button never changes its target.
function identity(node) {
  return `${node.nodeName} ${node.getAttribute?.("id")} ${node.getAttribute?.("action")}`;
}
