// Renders the sections of a page, as defined in src/pages/model.rs.

import { element } from "./dom.js";

const SYMBOLS = { good: "✓", warning: "!", bad: "!", muted: "?" };
const DETAILED_NODES_MAX = 12;
const TIME = new Intl.DateTimeFormat(undefined, {
  month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23",
});
const CLOCK = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });

export function render(section) {
  return { verdict, charts, nodes, facts, flame, timeline, table, text }[section.type](section);
}

export function route() {
  const [page, query] = location.hash.slice(1).split("?");
  return { page: page || "overview", params: new URLSearchParams(query) };
}

// Without a page, a link changes one parameter of the current page and resets its paging.
export function href([page, name, value]) {
  const params = page ? new URLSearchParams() : route().params;
  for (const stale of ["page", "before", "zoom", name]) params.delete(stale);
  if (value) params.set(name, value);
  return `#${page || route().page}${params.size ? "?" : ""}${params}`;
}

function verdict({ tone, headline, details }) {
  const items = details.map((detail) => element("li", {}, cell({ ...detail, tone: null })));
  return element("section", { class: `card verdict ${tone}` },
    element("span", { class: "symbol", "aria-hidden": "true" }, SYMBOLS[tone]),
    element("div", {}, element("h2", {}, headline), element("ul", {}, items)));
}

function charts(section) {
  return element("section", {},
    element("div", { class: "heading" }, element("h2", {}, section.title)),
    element("div", { class: "charts" }, section.charts.map(chart)));
}

function chart({ title, value, note, peak, points }) {
  const start = points.at(0)?.[0] ?? 0;
  const seconds = Math.max((points.at(-1)?.[0] ?? 0) - start, 1);
  const top = Math.max(1, ...points.map(([, y]) => y));
  const line = points.map(([x, y]) => `${((x - start) / seconds) * 100},${40 - (y / top) * 40}`).join(" ");
  const axis = (name, labels) => element("div", { class: `axis ${name}` }, labels.map((it) => element("small", {}, it)));
  const times = points.length > 1 ? [start, start + seconds].map((time) => CLOCK.format(time * 1000)) : [];
  return element("article", { class: "card chart" },
    element("h3", {}, title),
    element("p", {}, element("strong", {}, value), element("small", {}, ` ${note}`)),
    axis("y", [points.some(([, y]) => y > 0) ? peak : "", "0"]),
    element("svg", { viewBox: "0 0 100 40", preserveAspectRatio: "none", "aria-hidden": "true" },
      points.length > 1 && element("polygon", { points: `0,40 ${line} 100,40` }),
      element("polyline", { points: line })),
    axis("x", times));
}

function nodes({ nodes: all }) {
  const legend = ["used", "reserved"].map((name) => element("small", { class: `key ${name}` }, name));
  return element("section", {},
    element("div", { class: "heading" }, element("h2", {}, all.length === 1 ? "Capacity" : `${all.length} nodes`), legend),
    element("div", { class: all.length > DETAILED_NODES_MAX ? "nodes compact" : "nodes" }, all.map(node)));
}

function node({ name, state, activity, meters }) {
  return element("article", { class: "card node" },
    element("h3", { class: "split" }, cell(name), cell(state)),
    element("small", {}, activity),
    meters.map(meter));
}

function meter({ title, total, reserved, used }) {
  const amounts = `${used ? `${used.text} used, ` : ""}${reserved.text} reserved`;
  return element("div", { class: "meter", title: `${title}: ${amounts} of ${total}` },
    element("div", { class: "split" }, element("span", {}, title), element("span", {}, total)),
    element("div", { class: "track" }, fill("reserved", reserved.percent), used && fill("used", used.percent)),
    element("small", {}, amounts));
}

function fill(name, percent) {
  return element("span", { class: `fill ${name}`, style: `width: ${percent}%` });
}

function facts(section) {
  const fact = ([name, value]) => element("div", {}, element("dt", {}, name), element("dd", {}, cell(value)));
  return element("dl", { class: "card facts" }, section.facts.map(fact));
}

function flame({ bars }) {
  const rows = 1 + Math.max(...bars.map((bar) => bar.depth));
  const hint = bars[0].zoom
    ? cell({ text: "Reset zoom", link: ["", "zoom", ""] })
    : element("small", {}, "Callers are above their callees. Click a function to zoom in.");
  return element("section", {},
    element("div", { class: "heading" }, element("h2", {}, "Flame graph"), hint),
    element("div", { class: "card" }, element("div", { class: "flame", style: `--rows: ${rows}` }, bars.map(flameBar))));
}

function flameBar({ zoom, name, depth, left, width }) {
  // Only the last part of each module path fits.
  const label = name.replace(/::\{+closure[^:]*/g, "").replace(/\b([a-z_\d]+::)+(?=\w)/g, "");
  return element("a", {
    class: /^<?(&mut |&)?(core|std|alloc)::/.test(name) && "library",
    href: href(["", "zoom", zoom]),
    title: `${name} (${width.toFixed(1)}%)`,
    style: `--depth: ${depth}; left: ${left}%; width: ${width}%`,
  }, label);
}

function timeline({ start, length, lanes }) {
  const lane = ({ name, bars }) => [element("small", {}, name), element("div", { class: "lane" }, bars.map(laneBar))];
  return element("section", {},
    element("div", { class: "heading" }, element("h2", {}, "Timeline"), element("small", {}, `${length} from `, cell(start))),
    element("div", { class: "card timeline" }, lanes.flatMap(lane)));
}

function laneBar({ label, details, left, width }) {
  return element("a", {
    class: label.tone,
    href: href(label.link),
    title: details,
    "aria-label": details,
    style: `--left: ${left}%; width: ${width}%`,
  }, label.text);
}

function text(section) {
  return element("section", {},
    element("div", { class: "heading" }, element("h2", {}, section.title)),
    element("pre", { class: "card message text" }, section.text));
}

function table({ title, columns, rows, empty, links }) {
  const layout = (index) => rows[0][index].style && `column-${rows[0][index].style}`;
  const heading = (column, index) => element("th",
    { scope: "col", class: layout(index), "aria-sort": column.style === "sorted" && "descending" }, cell(column));
  // On a narrow screen, each value has the title of its column before it.
  const field = (value, index) => element("td", { class: layout(index), "data-title": value.text && columns[index].text }, cell(value));
  const row = (cells) => element("tr", {}, cells.map(field));
  const content = rows.length === 0
    ? element("p", { class: "empty" }, empty)
    : element("table", { "aria-label": title },
      element("thead", {}, element("tr", {}, columns.map(heading))),
      element("tbody", {}, rows.map(row)));
  return element("section", {},
    element("div", { class: "heading" }, element("h2", {}, title), links.map(cell)),
    element("div", { class: "card scroll" }, content));
}

function cell({ text, style, tone, link, percent, depth }) {
  if (style === "time") return element("time", { datetime: text, title: text }, TIME.format(new Date(text)));
  const attributes = {
    class: [style, tone, depth && "branch"].filter(Boolean).join(" "),
    href: link && href(link),
    style: depth && `margin-left: ${depth * 20 - 16}px`,
  };
  const bar = percent !== undefined && element("span", { class: "track" }, fill("used", percent));
  return element(link ? "a" : "span", attributes, text, bar);
}
