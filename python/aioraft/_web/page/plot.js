// A plot over time as inline SVG: lines, axes with units, marks, and the figures under the pointer.

import { clock } from "./format.js";

const NAMESPACE = "http://www.w3.org/2000/svg";
const HEIGHT = 176;
const LEFT = 54;
const TOP = 8;
const BOTTOM = 22;
const MARK_NAME_WIDTH = 52; // the width of a mark's name, with the space around it
const RECENT_S = 5; // an older value is not shown as the present one

export class Plot {
  // `lines` are {key, name}; `scale` is `linear` or `logarithmic` below; `show` formats a value with its unit.
  constructor(parent, { lines, scale, show, hasArea = false }) {
    Object.assign(this, { lines, scale, show, hasArea, at: null, data: null, marks: [] });
    this.figures = parent.querySelector(".figures");
    this.svg = parent.appendChild(element("svg", { role: "img", tabindex: 0, height: HEIGHT }));
    this.svg.addEventListener("pointermove", (event) => this.moveCursor(event.offsetX));
    this.svg.addEventListener("pointerleave", () => this.moveCursor(null));
    this.svg.addEventListener("blur", () => this.moveCursor(null));
    this.svg.addEventListener("keydown", (event) => this.step(event));
    new ResizeObserver(() => this.draw()).observe(parent);
  }

  // `marks` are events to draw as named vertical lines: {at, name}, the newest first.
  update(data, marks) {
    Object.assign(this, { data, marks });
    this.draw();
  }

  moveCursor(x) {
    const { span_s, until_s } = this.data ?? {};
    this.at = x == null || span_s == null ? null : until_s - span_s * (1 - (x - LEFT) / (this.width - LEFT));
    this.draw();
  }

  step(event) {
    const steps = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!steps || !this.data) return;
    event.preventDefault();
    const { span_s, until_s } = this.data;
    const at = (this.at ?? until_s) + (steps * span_s) / 60;
    this.at = Math.min(until_s, Math.max(until_s - span_s, at));
    this.draw();
  }

  draw() {
    if (!this.data) return;
    const { span_s, until_s, points } = this.data;
    this.width = this.svg.parentElement.clientWidth;
    this.svg.setAttribute("viewBox", `0 0 ${this.width} ${HEIGHT}`);
    this.svg.setAttribute("width", this.width);
    const values = points.flatMap((point) => this.lines.map(({ key }) => point[key])).filter((value) => value != null);
    const { ticks, place } = this.scale(values);
    const x = (at) => LEFT + (this.width - LEFT) * (1 - (until_s - at) / span_s);
    const y = (value) => TOP + (HEIGHT - TOP - BOTTOM) * (1 - place(value));
    const verticalLine = (name, at) =>
      element("line", { class: name, x1: x(at), x2: x(at), y1: TOP, y2: HEIGHT - BOTTOM });

    const parts = ticks.flatMap((tick) => [
      element("line", { class: "grid", x1: LEFT, x2: this.width, y1: y(tick), y2: y(tick) }),
      element("text", { x: LEFT - 8, y: y(tick) + 4, "text-anchor": "end" }, this.show(tick).replace(/\.0+ /, " ")),
    ]);
    const step_s = span_s > 600 ? 180 : span_s > 60 ? 60 : 15;
    for (let at = Math.ceil((until_s - span_s) / step_s) * step_s; at <= until_s; at += step_s) {
      const half = step_s < 60 ? 26 : 17;
      if (x(at) < LEFT + half || x(at) > this.width - half) continue; // it would be cut off
      parts.push(element("text", { x: x(at), y: HEIGHT - 4, "text-anchor": "middle" }, clock(at, step_s < 60)));
    }
    const names = [];
    let free = this.width; // there is room for names to the left of this
    for (const { at, name } of this.marks.filter((mark) => mark.at > until_s - span_s)) {
      parts.push(verticalLine("mark", at));
      const isAtRightEdge = x(at) > this.width - MARK_NAME_WIDTH;
      const left = isAtRightEdge ? x(at) - MARK_NAME_WIDTH : x(at);
      if (left + MARK_NAME_WIDTH > free) continue;
      const anchor = isAtRightEdge ? "end" : "start";
      const place = { x: x(at) + (isAtRightEdge ? -6 : 6), y: TOP + 12, "text-anchor": anchor };
      names.push(element("text", { class: "name", ...place }, name));
      free = left;
    }
    for (const { key } of this.lines) {
      const runs = contiguousRuns(points, key)
        .map((run) => run.map((point) => `${x(point.at).toFixed(1)} ${y(point[key]).toFixed(1)}`));
      if (this.hasArea) {
        const areas = runs.map((run) => `M${run[0].split(" ")[0]} ${y(0)}L${run.join("L")}V${y(0)}Z`);
        parts.push(element("path", { class: "area", d: areas.join("") }));
      }
      parts.push(element("path", { class: `line ${key}`, d: runs.map((run) => `M${run.join("L")}`).join("") }));
    }
    const isKnown = (point) => this.lines.some(({ key }) => point[key] != null);
    const isRecent = (point) => point.at >= until_s - Math.max(RECENT_S, (3 * span_s) / points.length);
    const shown = this.at == null ? points.findLast((point) => isKnown(point) && isRecent(point)) : nearest(points, this.at);
    if (this.at != null && shown) parts.push(verticalLine("cursor", shown.at));
    this.svg.replaceChildren(...parts, ...names);
    this.showFigures(shown);
  }

  showFigures(shown) {
    const figures = this.lines.map(({ key, name }) => {
      const figure = document.createElement("span");
      figure.className = key;
      const value = document.createElement("b");
      value.textContent = shown?.[key] == null ? "–" : this.show(shown[key]);
      figure.append(value, ` ${name}`);
      return figure;
    });
    const when = document.createElement("time");
    when.textContent = this.at == null || !shown ? "" : `at ${clock(shown.at)}`;
    this.figures.replaceChildren(...figures, when);
    this.svg.setAttribute("aria-label", this.figures.textContent);
  }
}

// A scale that begins at 0, with at most five round steps.
export function linear(values) {
  const most = Math.max(10, ...values);
  const power = 10 ** Math.floor(Math.log10(most / 5));
  const step = [1, 2, 5, 10].map((factor) => factor * power).find((one) => one * 5 >= most);
  const steps = Math.ceil(most / step);
  return { ticks: Array.from({ length: steps + 1 }, (_, place) => place * step), place: (value) => value / (steps * step) };
}

// A scale of powers of ten, on which both a failover of a second and usual latencies are readable.
export function logarithmic(values) {
  const positive = values.filter((value) => value > 0);
  const low = Math.floor(Math.log10(Math.min(0.001, ...positive)));
  const high = Math.max(low + 2, Math.ceil(Math.log10(Math.max(0.01, ...positive))));
  const ticks = Array.from({ length: high - low + 1 }, (_, place) => 10 ** (low + place));
  return { ticks, place: (value) => Math.max(0, (Math.log10(value) - low) / (high - low)) };
}

// The points at which a line has a value, in runs without a gap.
function contiguousRuns(points, key) {
  const runs = [[]];
  for (const point of points) {
    if (point[key] != null) runs.at(-1).push(point);
    else if (runs.at(-1).length) runs.push([]);
  }
  return runs.filter((run) => run.length);
}

const nearest = (points, at) =>
  points.reduce((one, other) => (Math.abs(other.at - at) < Math.abs(one.at - at) ? other : one), points[0]);

function element(name, attributes, text) {
  const created = document.createElementNS(NAMESPACE, name);
  for (const [key, value] of Object.entries(attributes)) created.setAttribute(key, value);
  if (text != null) created.textContent = text;
  return created;
}
