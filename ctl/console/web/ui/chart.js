// A line chart over time. The pointer or the arrow keys select a moment, whose values then appear in the legend.

import { h } from "./dom.js";
import { clock } from "./format.js";

/**
 * @template [Load=import("../data/rates.js").Load]
 * @typedef {{ label: string, style: string, value: (load: Load) => number | undefined, isBound?: boolean, isRare?: boolean }} Line
 * A rare line is drawn only if it has a value above zero.
 */
/**
 * @template [Load=import("../data/rates.js").Load]
 * @typedef {object} Axis The time axis, which all charts of a page share.
 * @property {number} fromMs
 * @property {number} toMs
 * @property {number} stepMs The interval between points.
 * @property {{ timeMs: number, load: Load | undefined }[]} points
 * @property {number[]} marks The times of elections.
 * @property {number | undefined} cursorMs
 * @property {(timeMs: number | undefined) => void} moveCursor
 */

/** The smallest of 1, 2, 4, 6 and 10 times a power of ten that is at least `value`. @param {number} value */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return ([1, 2, 4, 6].find((factor) => factor * power >= value) ?? 10) * power;
}

/** Splits a line at each interval without a value, so that missing data is not drawn. @template T @param {Axis<T>} axis @param {Line<T>} line */
function segments({ points, stepMs }, line) {
  /** @type {{ timeMs: number, value: number }[][]} */
  const result = [];
  for (const { timeMs, load } of points) {
    const value = load && line.value(load);
    if (value === undefined) continue;
    const last = result.at(-1);
    if (last && timeMs - (last.at(-1)?.timeMs ?? 0) < 1.6 * stepMs) last.push({ timeMs, value });
    else result.push([{ timeMs, value }]);
  }
  return result;
}

/** The event handlers that move the cursor. @param {Axis<unknown>} axis */
function cursorHandlers({ fromMs, toMs, stepMs, cursorMs, moveCursor }) {
  return {
    onpointermove: (/** @type {PointerEvent & { currentTarget: Element }} */ event) => {
      const { left, width } = event.currentTarget.getBoundingClientRect();
      moveCursor(fromMs + ((event.clientX - left) / width) * (toMs - fromMs));
    },
    onpointerleave: () => moveCursor(undefined),
    onblur: () => moveCursor(undefined),
    onkeydown: (/** @type {KeyboardEvent} */ event) => {
      const steps = event.key === "ArrowLeft" ? -1 : event.key === "ArrowRight" ? 1 : 0;
      if (steps) moveCursor(Math.min(Math.max((cursorMs ?? toMs) + steps * stepMs, fromMs), toMs));
      if (event.key === "Escape") moveCursor(undefined);
    },
  };
}

/**
 * @template T
 * @param {string} title
 * @param {Axis<T>} axis
 * @param {Line<T>[]} lines
 * @param {(value: number) => string} format
 * @param {number} lowestTop The lowest value for the top of the scale.
 */
export function chart(title, axis, lines, format, lowestTop) {
  const { fromMs, toMs, stepMs, points, cursorMs } = axis;
  const drawn = lines.map((line) => ({ line, parts: segments(axis, line) }));
  const values = drawn.flatMap(({ parts }) => parts.flat().map(({ value }) => value));
  const top = roundUp(Math.max(lowestTop, ...values.filter(Number.isFinite)));
  const x = (/** @type {number} */ timeMs) => (((timeMs - fromMs) / (toMs - fromMs)) * 100).toFixed(2);
  const y = (/** @type {number} */ value) => (100 - Math.min(value / top, 1) * 100).toFixed(2);
  const vertical = (/** @type {string} */ style, /** @type {number} */ at) =>
    h(`line.${style}`, { x1: x(at), x2: x(at), y1: 0, y2: 100 });

  const isShown = (/** @type {(typeof drawn)[number]} */ { line, parts }) =>
    !line.isRare || parts.flat().some(({ value }) => value > 0);
  const paths = drawn.filter(isShown).map(({ line, parts }) => {
    const outlines = parts.map((part) => `M${part.map(({ timeMs, value }) => `${x(timeMs)} ${y(value)}`).join("L")}h0`);
    const areas = parts.map((part, at) => `${outlines[at]}V100H${x(part[0]?.timeMs ?? 0)}Z`);
    return h(
      `g.${line.style}`,
      {},
      !line.isBound && h("path.area", { d: areas.join("") }),
      h("path.line", { d: outlines.join("") }),
    );
  });
  const selected = points.findLast(
    ({ timeMs }) => Math.abs(timeMs - (cursorMs ?? toMs)) <= (cursorMs ? 0.5 : 1.5) * stepMs,
  );
  const legend = lines.map((line) => {
    const value = selected?.load && line.value(selected.load);
    const text =
      value === undefined ? "–" : value === Infinity ? "off the scale" : `${line.isBound ? "≤ " : ""}${format(value)}`;
    return h(`div.${line.style}`, {}, h("dt", {}, line.label), h("dd", {}, text));
  });

  return h(
    "section.card.chart",
    { "aria-label": title },
    h(
      "header",
      {},
      h("h3", {}, title),
      h("div.aside", {}, cursorMs !== undefined && clock(selected?.timeMs ?? cursorMs)),
    ),
    h("dl.legend", {}, legend),
    h(
      "div.plot",
      {
        tabindex: 0,
        role: "img",
        "aria-label": `${title} over time. The arrow keys select a moment.`,
        ...cursorHandlers(axis),
      },
      [top, top / 2].map((value) => h("span.tick", { style: `top:${y(value)}%` }, format(value))),
      h(
        "svg",
        { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
        axis.marks.map((at) => vertical("election", Math.min(at, toMs))),
        paths.reverse(),
        cursorMs !== undefined && vertical("cursor", selected?.timeMs ?? cursorMs),
      ),
      values.length === 0 && h("span.no-data", {}, points.length < 3 ? "Collecting data…" : "No data in this period"),
    ),
    h("div.axis", {}, h("span", {}, clock(fromMs)), h("span", {}, "now")),
  );
}
