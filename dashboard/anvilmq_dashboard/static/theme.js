// This script blocks rendering, so that the page never appears in the wrong theme.
document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";

document.addEventListener("click", ({ target }) => {
  if (!target.closest("#theme")) return;
  const { dataset } = document.documentElement;
  const dark = dataset.theme ? dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  dataset.theme = dark ? "light" : "dark";
  localStorage.setItem("theme", dataset.theme);
});

document.documentElement.dataset.times = localStorage.getItem("times") ?? "";

function showTimeFormat() {
  document.querySelector("#times")?.setAttribute("aria-pressed", Boolean(document.documentElement.dataset.times));
}

document.addEventListener("DOMContentLoaded", showTimeFormat);

document.addEventListener("click", ({ target }) => {
  if (!target.closest("#times")) return;
  const { dataset } = document.documentElement;
  dataset.times = dataset.times ? "" : "absolute";
  localStorage.setItem("times", dataset.times);
  showTimeFormat();
});
