// Zooms and pans a graph of steps. The browser itself scrolls it for one finger, the wheel and the arrow keys.

const STEP = 1.5;
const MAX_SCALE = 2;
const READABLE_SCALE = 0.85;
const WHEEL_PIXELS_PER_DOUBLING = 250;
const DRAG_THRESHOLD_PIXELS = 4;
const KEYS = { "+": "in", "=": "in", "-": "out", 0: "fit" };

// The zoom is stored on the root element, because a live update replaces the attributes of the graph.
const root = document.documentElement;
let drag;
let pinch;

function findViewport(event) {
  return event.target.closest("div.graph");
}

/** Return the drawing's scale, and its position on the screen. */
function measure(viewport) {
  const { a: scale, e: left, f: top } = viewport.querySelector("svg").getScreenCTM();
  return { scale, left, top };
}

function fit() {
  delete root.dataset.zoomed;
}

/** Set the scale, and keep the part of the drawing that is at `point` on the screen in its place. */
function zoomTo(viewport, wantedScale, point) {
  const before = measure(viewport);
  const scale = Math.min(wantedScale, MAX_SCALE);
  fit();
  if (scale <= measure(viewport).scale * 1.01) return;
  root.style.setProperty("--graph-width", `${viewport.querySelector("svg").viewBox.baseVal.width * scale}px`);
  root.dataset.zoomed = "";
  const after = measure(viewport);
  const growth = after.scale / before.scale;
  viewport.scrollLeft += after.left + (point.x - before.left) * growth - point.x;
  viewport.scrollTop += after.top + (point.y - before.top) * growth - point.y;
}

/** Return the middle of the part of the drawing that is inside the viewport. */
function visibleCentre(viewport) {
  const frame = viewport.getBoundingClientRect();
  const { scale, left, top } = measure(viewport);
  const { width, height } = viewport.querySelector("svg").viewBox.baseVal;
  return {
    x: (Math.max(frame.left, left) + Math.min(frame.right, left + width * scale)) / 2,
    y: (Math.max(frame.top, top) + Math.min(frame.bottom, top + height * scale)) / 2,
  };
}

function runCommand(command) {
  const viewport = document.querySelector("div.graph");
  const { scale } = measure(viewport);
  const scales = { in: scale * STEP, out: scale / STEP, full: 1, fit: 0, readable: READABLE_SCALE };
  const wasFitted = !("zoomed" in root.dataset);
  zoomTo(viewport, scales[command], visibleCentre(viewport));
  const failedStep = viewport.querySelector("a.failed");
  if (wasFitted && failedStep) scrollToCentre(viewport, failedStep);
}

function scrollToCentre(viewport, step) {
  const frame = viewport.getBoundingClientRect();
  const box = step.getBoundingClientRect();
  const left = box.left + box.width / 2 - (frame.left + frame.width / 2);
  const top = box.top + box.height / 2 - (frame.top + frame.height / 2);
  viewport.scrollBy(left, top);
}

function handleClick(event) {
  const command = event.target.closest("[data-zoom]")?.dataset.zoom;
  if (command) runCommand(command);
  // A drag that ends on a step must not open it.
  if (drag?.hasMoved && event.detail) event.preventDefault();
  drag = undefined;
}

function handleKey(event) {
  const command = KEYS[event.key];
  if (!command || event.ctrlKey || event.metaKey || event.altKey || !event.target.closest("#graph:has(div.graph)")) return;
  event.stopPropagation(); // Elsewhere, a digit switches pages.
  runCommand(command);
}

// Browsers also report a pinch on a touchpad as the wheel with the Ctrl key.
function handleWheel(event) {
  const viewport = findViewport(event);
  if (!viewport || !(event.ctrlKey || event.metaKey)) return;
  event.preventDefault();
  const factor = 2 ** (-event.deltaY / WHEEL_PIXELS_PER_DOUBLING);
  zoomTo(viewport, measure(viewport).scale * factor, { x: event.clientX, y: event.clientY });
}

function startDrag(event) {
  drag = undefined;
  const viewport = findViewport(event);
  // A press on the viewport's own scroll bar belongs to the browser.
  const isOnScrollBar =
    event.target === viewport && (event.offsetX >= viewport.clientWidth || event.offsetY >= viewport.clientHeight);
  if (!viewport || event.pointerType !== "mouse" || event.button !== 0 || isOnScrollBar) return;
  drag = { viewport, x: event.clientX, y: event.clientY, hasMoved: false };
}

function continueDrag(event) {
  if (!drag || event.buttons !== 1) return;
  const left = drag.x - event.clientX;
  const top = drag.y - event.clientY;
  if (!drag.hasMoved && Math.hypot(left, top) < DRAG_THRESHOLD_PIXELS) return;
  drag.viewport.scrollBy(left, top);
  drag = { viewport: drag.viewport, x: event.clientX, y: event.clientY, hasMoved: true };
}

function handleTouch(event) {
  const viewport = findViewport(event);
  if (!viewport || event.touches.length !== 2) {
    pinch = undefined;
    return;
  }
  if (event.cancelable) event.preventDefault();
  const [first, second] = event.touches;
  const distance = Math.max(1, Math.hypot(first.clientX - second.clientX, first.clientY - second.clientY));
  const centre = { x: (first.clientX + second.clientX) / 2, y: (first.clientY + second.clientY) / 2 };
  pinch ??= { distance, scale: measure(viewport).scale };
  zoomTo(viewport, (pinch.scale * distance) / pinch.distance, centre);
}

/** On a phone, the text of a fitted graph would be too small to read. */
function startReadable() {
  const viewport = document.querySelector("div.graph");
  if (!viewport || !matchMedia("(width < 800px)").matches) return;
  runCommand("readable");
  if (!viewport.querySelector("a.failed")) viewport.scrollTo(0, 0);
}

export function handleGraphGestures() {
  startReadable();
  const main = document.querySelector("#main");
  main.addEventListener("click", handleClick);
  main.addEventListener("keydown", handleKey);
  main.addEventListener("wheel", handleWheel, { passive: false });
  main.addEventListener("pointerdown", startDrag);
  document.addEventListener("pointermove", continueDrag);
  // Each step is a link, which the browser would otherwise drag.
  main.addEventListener("dragstart", (event) => {
    if (drag) event.preventDefault();
  });
  for (const type of ["touchstart", "touchmove", "touchend", "touchcancel"]) {
    main.addEventListener(type, handleTouch, { passive: false });
  }
}
