// Charts as SVG: rates over time, and bars. They stretch to their container, so their labels are HTML.

import { clock } from "../format.js";
import { h, patch, svg } from "./dom.js";
import { empty } from "./parts.js";

/** @import { Tone } from "./parts.js" */
/** @typedef {{ label: string, tone: Tone, values: number[] }} Series */

/** Width and height of every drawing, in its own coordinates. */
const SIZE = 100;
const STRETCHED = { viewBox: `0 0 ${SIZE} ${SIZE}`, preserveAspectRatio: "none" };

/**
 * A round number for the top of an axis, whose half is round too.
 * @param {number} highest @param {number} base 1000, or 1024 for bytes
 */
function axisTop(highest, base) {
  if (highest <= 2) return 2;
  const unit = base ** Math.floor(Math.log(highest) / Math.log(base));
  const steps = [1, 10, 100].flatMap((power) => [2, 3, 4, 6, 8, 10].map((step) => step * power));
  return unit * (steps.find((step) => step * unit > highest) ?? base);
}

/** @param {Tone} tone @param {import("./dom.js").Child[]} text */
export function legendItem(tone, ...text) {
  return h("span", "key", h("i", tone), ...text);
}

/**
 * Lines over time. The legend has the latest values, or those under the pointer.
 * @param {number[]} times @param {Series[]} series @param {(value: number) => string} format @param {number} base
 */
export function timeChart(times, series, format, base) {
  if (times.length < 2) return empty("Collecting samples", "The chart appears within seconds.");
  const last = times.length - 1;
  const top = axisTop(Math.max(...series.flatMap((one) => one.values)), base);
  const xs = times.map((ms) => (SIZE * (ms - times[0])) / (times[last] - times[0]));
  const curves = series.map(({ tone, values }) => {
    const points = values.map((value, index) => `${xs[index]},${SIZE * (1 - value / top)}`).join(" ");
    const area = svg("polygon", { points: `0,${SIZE} ${points} ${SIZE},${SIZE}` });
    return svg("g", { class: tone }, area, svg("polyline", { points }));
  });
  const grid = svg("path", { class: "rules", d: [0, SIZE / 2, SIZE].map((y) => `M0 ${y}H${SIZE}`).join("") });
  const summary = series.map(({ label, values }) => `${label}: at most ${format(Math.max(...values))}`).join(", ");
  const plot = svg(
    "svg",
    { ...STRETCHED, role: "img", "aria-label": summary },
    grid,
    curves,
    svg("path", { class: "pointer" }),
  );

  /** @param {number} index */
  const legend = (index) => [
    series.map(({ tone, label, values }) => legendItem(tone, label, h("strong", "", format(values[index])))),
    index < last && `at ${clock(times[index])}`,
  ];
  /** @param {PointerEvent} event */
  const point = (event) => {
    const shown = /** @type {SVGElement} */ (event.currentTarget);
    const box = shown.getBoundingClientRect();
    const x = event.type === "pointerleave" ? SIZE : (SIZE * (event.clientX - box.left)) / box.width;
    const distances = xs.map((at) => Math.abs(at - x));
    const index = distances.indexOf(Math.min(...distances));
    shown.querySelector(".pointer")?.setAttribute("d", index < last ? `M${xs[index]} 0V${SIZE}` : "");
    const target = shown.parentElement?.querySelector(".legend");
    if (target) patch(target, legend(index));
  };
  plot.onpointermove = point;
  plot.onpointerleave = point;

  const yLabels = [top, top / 2, 0].map((value) => h("span", "", format(value)));
  const xLabels = [times[0], (times[0] + times[last]) / 2, times[last]].map((ms) => h("span", "", clock(ms)));
  return h("div", "chart", h("div", "legend", legend(last)), h("div", "y", yLabels), plot, h("div", "x", xLabels));
}

/**
 * A bar with coloured spans. It is decoration: the figures must stand beside it.
 * @param {{ start: number, end: number, tone: Tone }[]} spans @param {number} start @param {number} end
 */
export function spanBar(spans, start, end) {
  const scale = SIZE / (end - start || 1);
  const rectangles = spans.map((span) => {
    const width = Math.max(0, span.end - span.start) * scale;
    return svg("rect", { class: span.tone, x: (span.start - start) * scale, width, height: SIZE });
  });
  return svg("svg", { ...STRETCHED, class: "bar", "aria-hidden": "true" }, rectangles);
}

/** @param {number} value @param {number} whole @param {Tone} tone */
export function bar(value, whole, tone = "accent") {
  return spanBar([{ start: 0, end: value, tone }], 0, whole);
}
