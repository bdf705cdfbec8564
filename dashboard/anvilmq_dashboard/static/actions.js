// Submits actions without leaving the page. The server responds with either a dialog or a short message.

import { fetchPage, patch, resolve, SessionEnded } from "./dom.js";
import { refresh } from "./live.js";

const MIN_TOAST_MS = 6_000;
const TOAST_MS_PER_CHARACTER = 100;
const NO_RESPONSE = "There was no response, so the action may have been applied.";

const dialog = document.querySelector("dialog");
const toast = document.querySelector("#toast");
const pending = new Set();
let toastTimer;

function notify(...content) {
  toast.replaceChildren(...content);
  clearTimeout(toastTimer);
  const duration = Math.max(MIN_TOAST_MS, TOAST_MS_PER_CHARACTER * toast.textContent.length);
  toastTimer = setTimeout(() => toast.replaceChildren(), duration);
}

async function submit(form, button) {
  if (pending.has(form)) return;
  pending.add(form);
  form.ariaBusy = "true";
  const fromDialog = dialog.contains(form);
  const action = button?.hasAttribute("formaction") ? button.formAction : form.action;
  const body = new URLSearchParams(new FormData(form));
  const { page, error } = await fetchPage(action, "POST", body).catch((error) => ({ error }));
  pending.delete(form);
  form.ariaBusy = null;
  const isDismissed = fromDialog && !(dialog.open && form.isConnected);
  const problem = form.querySelector("[data-problem]");
  if (problem && !isDismissed && (!page || page.querySelector("#failure"))) {
    // Keep the form open, so that the user does not lose the input.
    problem.replaceChildren(...describeFailure(form, page, error));
    problem.hidden = false;
    reveal(problem);
    return;
  }
  const prompt = page?.querySelector("[data-dialog]");
  if (prompt) {
    if (prompt.matches("[data-clears-selection]")) document.querySelector("#selection")?.reset();
    if (!isDismissed || prompt.matches("#failure")) showDialog(prompt);
    return;
  }
  if (page) document.querySelector("#selection")?.reset();
  const message = page?.querySelector("[data-toast]");
  const destination = new URL(form.action).searchParams.get("then");
  if (message && destination) {
    sessionStorage.setItem("toast", message.textContent);
    location.assign(resolve(destination));
    return;
  }
  notify(...(message?.childNodes ?? describeFailure(form, page, error)));
  if (dialog.open) dialog.close();
  else refresh();
}

/** Return the text and links that explain why a request failed. */
function describeFailure(form, page, error) {
  if (page) return [[...page.querySelectorAll("#failure p")].map((part) => part.textContent).join(" ")];
  if (error instanceof SessionEnded) {
    const link = Object.assign(document.createElement("a"), { href: location.href, target: "_blank" });
    link.textContent = "Sign in in a new tab";
    return ["Your session has ended. ", link, ", and then submit this form again."];
  }
  if (form.matches("[data-idempotent]")) return [`${NO_RESPONSE} Submit the form again, which will not repeat it.`];
  return [`${NO_RESPONSE} Check before you repeat it.`];
}

function reveal(element) {
  if (element.tabIndex < 0) element.tabIndex = -1;
  element.focus({ preventScroll: true });
  element.scrollIntoView({ block: "center" });
}

function showDialog(prompt) {
  if (dialog.open && dialog.firstElementChild.tagName === prompt.tagName) patch(dialog.firstElementChild, prompt);
  else dialog.replaceChildren(prompt);
  if (!dialog.open) dialog.showModal();
  const urgent = dialog.querySelector("[aria-invalid]") ?? dialog.querySelector("[data-warning]");
  const first = dialog.querySelector("[autofocus]") ?? dialog.querySelector("[data-close]");
  if (urgent) {
    reveal(urgent);
  } else {
    first.focus({ preventScroll: true });
    dialog.scrollTop = 0;
  }
  const nextStep = dialog.querySelector("[data-continue] form");
  if (nextStep) submit(nextStep);
}

export function handleActions() {
  document.addEventListener("submit", (event) => {
    if (!event.target.matches("[data-action]")) return;
    event.preventDefault();
    submit(event.target, event.submitter);
  });
  // The first click of a double click may finish before the second, which would then repeat or undo the action.
  document.addEventListener("click", (event) => {
    if (event.detail > 1 && event.target.closest("[data-action] button")) event.preventDefault();
  });
  document.addEventListener("click", (event) => {
    if (!event.target.matches("[data-select-all]")) return;
    for (const box of document.querySelectorAll("input[form=selection]")) box.checked = true;
  });
  dialog.addEventListener("click", (event) => {
    if (!event.target.matches("[data-close]")) return;
    event.preventDefault();
    dialog.close();
  });
  dialog.addEventListener("close", refresh);
  const message = sessionStorage.getItem("toast");
  if (message) notify(message);
  sessionStorage.removeItem("toast");
}
