// This script draws line charts over time as SVG. The colours come from page.css, so they follow the colour scheme.
import { element, show } from "./dom.js";

const space = "http://www.w3.org/2000/svg";
const edge = { left: 52, right: 6, top: 8, bottom: 18 };

function shape(name, attributes, text) {
  const node = document.createElementNS(space, name);
  for (const key in attributes) node.setAttribute(key, attributes[key]);
  if (text !== undefined) node.textContent = text;
  return node;
}

// ceiling returns the top of a scale: the next 1, 2 or 5 times a power of ten.
function ceiling(value) {
  if (!(value > 0)) return 1;
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].map((step) => step * power).find((top) => top >= value);
}

// Plot draws points, which are {at, afterGap, values}. A value that is null or missing leaves a gap too.
export class Plot {
  constructor(place, format) {
    this.format = format;
    this.svg = shape("svg", { role: "img" });
    this.legend = document.createElement("div");
    this.legend.className = "legend";
    place.replaceChildren(this.svg, this.legend);
    this.points = [];
    this.names = [];
    this.cursor = null;
    this.svg.addEventListener("pointermove", (event) => this.point(event));
    this.svg.addEventListener("pointerleave", () => { this.cursor = null; this.draw(); });
    new ResizeObserver(() => this.draw()).observe(this.svg);
  }

  // show draws the points of the span of milliseconds that ends at end.
  show(names, points, span, end) {
    [this.names, this.points, this.span, this.end] = [names, points, span, end];
    this.draw();
  }

  point(event) {
    const box = this.svg.getBoundingClientRect();
    const share = (event.clientX - box.left - edge.left) / (box.width - edge.left - edge.right);
    this.cursor = this.end - (1 - Math.min(1, Math.max(0, share))) * this.span;
    this.draw();
  }

  // read returns the point whose values the legend shows.
  read() {
    if (this.cursor === null) return this.points[this.points.length - 1];
    return this.points.reduce((best, p) => Math.abs(p.at - this.cursor) < Math.abs(best.at - this.cursor) ? p : best, this.points[0]);
  }

  draw() {
    const width = this.svg.clientWidth, height = this.svg.clientHeight;
    if (!width || !height || !this.span) return;
    this.svg.setAttribute("viewBox", `0 0 ${width} ${height}`);
    const inner = { width: width - edge.left - edge.right, height: height - edge.top - edge.bottom };
    const top = ceiling(Math.max(0, ...this.points.flatMap((p) => Object.values(p.values)).filter((v) => v !== null)));
    const x = (at) => edge.left + inner.width * (1 - (this.end - at) / this.span);
    const y = (value) => edge.top + inner.height * (1 - value / top);
    const parts = [];
    for (const share of [0, 0.5, 1]) {
      const at = y(top * share);
      parts.push(shape("line", { class: "grid", x1: edge.left, x2: width - edge.right, y1: at, y2: at }));
      parts.push(shape("text", { x: edge.left - 6, y: at + 4, "text-anchor": "end" }, this.format(top * share)));
    }
    parts.push(shape("text", { x: edge.left, y: height - 3 }, `${Math.round(this.span / 60000)} min ago`));
    parts.push(shape("text", { x: width - edge.right, y: height - 3, "text-anchor": "end" }, "now"));
    this.names.forEach((name, place) => {
      let path = "", drawing = false;
      for (const p of this.points) {
        const value = p.values[name] ?? null;
        drawing &&= !p.afterGap;
        if (value !== null) path += `${drawing ? "L" : "M"}${x(p.at).toFixed(1)} ${y(value).toFixed(1)}${drawing ? "" : "h0"}`; // h0 draws a lone point
        drawing = value !== null;
      }
      parts.push(shape("path", { class: `s${place % 5}`, d: path || "M0 0" }));
    });
    const read = this.read();
    if (this.cursor !== null && read) {
      parts.push(shape("line", { class: "cursor", x1: x(read.at), x2: x(read.at), y1: edge.top, y2: height - edge.bottom }));
    }
    this.svg.replaceChildren(...parts);
    this.svg.setAttribute("aria-label", this.names.join(", "));
    this.explain(read);
  }

  explain(read) {
    show(this.legend, this.names.flatMap((name, place) => {
      const now = read?.values[name] ?? null;
      return [element("b", [], `s${place % 5}`), element("span", name.replace("_", " ")), element("span", now === null ? "–" : this.format(now), "number")];
    }));
  }
}
