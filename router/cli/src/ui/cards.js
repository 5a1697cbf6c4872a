// Draws the cards and arrows of the map of services, and lets the user move and zoom it.

import { ask, svg } from "./elements.js";
import { OTHER_PORTS, nameOf, portOf, worst } from "./graph.js";

// The heights of a card's head and of a port, the size of a service's square, and the margin of a namespace.
const [HEAD, ROW, SQUARE, MARGIN] = [50, 25, 14, 14];
const ICONS = {
  workload: "M9 1 16 5v8l-7 4-7-4V5zM2 5l7 4 7-4M9 9v8",
  namespace: "M2 2h6v6H2zM10 2h6v6h-6zM2 10h6v6H2zM10 10h6v6h-6z",
  node: "M2 3h14v5H2zM2 10h14v5H2zM5 5.5h1M5 12.5h1",
  network: "M7 2h4v4H7zM1 12h4v4H1zM13 12h4v4h-4zM9 6v3M3 12V9h12v3",
  address: "M1 9a8 8 0 1 0 16 0A8 8 0 1 0 1 9h16M9 1c-5 5-5 11 0 16 5-5 5-11 0-16",
};
const MARKS = { answered: "", unanswered: "no answer", denied: "denied" };

const map = document.getElementById("map");
const short = (text) => (text.length > 26 ? `${text.slice(0, 25)}…` : text);
const columns = (card) => Math.floor((card.width - 20) / SQUARE);
const squares = (card) => (card.kind === "namespace" ? [...card.members].slice(0, 6 * columns(card)) : []);
// The last layout, and the part of the map to which the user has moved.
let [arranged, moved] = [{}, undefined];

// Gives each card its size and place, and each pair the points between its cards.
export async function arrange({ cards, pairs, isGrid }) {
  for (const card of cards) {
    card.width = Math.max(160, 54 + 9 * short(card.title).length);
    const lines = Math.ceil(squares(card).length / columns(card));
    card.height = HEAD + card.ports.length * ROW + (lines && lines * SQUARE + 6);
  }
  if (isGrid) {
    const [width, height] = ["width", "height"].map((size) => Math.max(...cards.map((card) => card[size])) + 8);
    const length = Math.round(Math.sqrt(cards.length * height / width * map.clientWidth / map.clientHeight)) || 1;
    cards.forEach((card, at) => Object.assign(card, { x: at % length * width, y: Math.floor(at / length) * height, width: width - 8 }));
    arranged = { key: "grid" };
    return;
  }
  const groups = [...new Set(cards.map((card) => card.group))];
  const arrows = pairs.map(({ from, to }) => [from.index, to.index]);
  // Cards without arrows would form one long column, so unseen arrows put them in rows.
  const joined = new Set(arrows.flat());
  for (const idle of Map.groupBy(cards.filter((card) => !joined.has(card.index)), (card) => card.group).values()) {
    const length = Math.ceil(Math.sqrt(idle.length));
    idle.forEach((card, at) => at % length && arrows.push([idle[at - 1].index, card.index]));
  }
  const parts = { cards: cards.map(({ width, height, group }) => [width, height, group ? groups.indexOf(group) : null]), arrows };
  const key = JSON.stringify(parts);
  if (!cards.length) return;
  const layout = key === arranged.key ? arranged.layout : await ask("layout", parts);
  arranged = { key, layout };
  // A tall map is stretched, which makes its arrows less steep.
  const [wide, tall] = [0, 1].map((axis) => Math.max(...layout.cards.map((centre) => centre[axis])) + 100);
  const stretch = Math.min(Math.max(tall / wide * map.clientWidth / map.clientHeight * 0.95, 1), 2);
  layout.cards.forEach(([x, y], at) => Object.assign(cards[at], { x: x * stretch - cards[at].width / 2, y: y - cards[at].height / 2 }));
  // An arrow passes each column of cards on the level.
  const byColumn = Map.groupBy(cards, (card) => Math.round(layout.cards[card.index][0]));
  pairs.forEach((pair, at) => {
    pair.passes = layout.arrows[at].slice(1, -1).filter(([x]) => byColumn.has(Math.round(x))).flatMap(([x, y]) => {
      const reach = Math.sign(pair.to.x - pair.from.x) * Math.max(...byColumn.get(Math.round(x)).map((card) => card.width)) / 2;
      return [[x * stretch - reach, y], [x * stretch + reach, y]];
    });
  });
}

function arrow({ from, to, passes }, [row, flows], classes) {
  const way = to.x > from.x ? 1 : -1;
  const start = [from.x + (way > 0 ? from.width : 0), from.y + HEAD / 2];
  const [x, y] = [to.x + (way > 0 ? 0 : to.width), to.y + (row < 0 ? HEAD / 2 : HEAD + (row + 0.5) * ROW)];
  const all = [start, ...passes, [x - 8 * way, y]];
  const curves = all.slice(1).map(([across, down], at) => {
    const middle = (all[at][0] + across) / 2;
    return `C${middle},${all[at][1]} ${middle},${down} ${across},${down}`;
  });
  const lines = flows.slice(0, 10).map((flow) => `${nameOf(flow.from)} → ${nameOf(flow.to)} ${portOf(flow)}: ${flow.outcome}`);
  return svg("g", { class: `arrow ${worst(flows)} ${classes}` }, svg("title", {}, lines.join("\n")),
    svg("path", { d: `M${start}${curves.join("")}` }),
    svg("path", { class: "tip", d: `M${x},${y}l${-9 * way},-4.5v9z` }));
}

const button = (label, act) =>
  ({ tabindex: 0, role: "button", "aria-label": label, onclick: act, onkeydown: ({ key }) => key === "Enter" && act() });

function cardShape(card, classes, select) {
  const { x, y, width, height } = card;
  const port = ({ name, flows }, row) => {
    const outcome = name !== OTHER_PORTS && flows.some((flow) => flow.outcome === "answered") ? "answered" : worst(flows);
    return svg("g", { class: `port ${outcome}`, transform: `translate(0,${HEAD + row * ROW})` },
      svg("line", { x2: width }), svg("circle", { cx: 14, cy: ROW / 2, r: 3.5 }), svg("text", { x: 25, y: 17 }, name),
      svg("text", { class: "mark", x: width - 8, y: 17 }, MARKS[outcome]));
  };
  const square = ([name, flows], at) => svg("rect", {
    class: `square ${flows.length ? worst(flows) : "faint"}`, width: SQUARE - 4, height: SQUARE - 4, rx: 2,
    x: 12 + at % columns(card) * SQUARE, y: HEAD + Math.floor(at / columns(card)) * SQUARE,
  }, svg("title", {}, name));
  return svg("g", { class: `card is-${card.kind} ${classes}`, transform: `translate(${x},${y})`, ...button(`${card.title}, ${card.detail}`, select) },
    svg("title", {}, card.title), svg("rect", { class: "body", width, height, rx: 8 }),
    svg("path", { class: "icon", d: ICONS[card.kind], transform: "translate(12,16)" }),
    svg("text", { class: "name", x: 40, y: 23 }, short(card.title)), svg("text", { class: "detail", x: 40, y: 39 }, card.detail),
    card.ports.map(port), squares(card).map(square));
}

function frame(namespace, cards, open) {
  const [x, y] = [Math.min(...cards.map((card) => card.x)) - MARGIN, Math.min(...cards.map((card) => card.y)) - 2 * MARGIN];
  const width = Math.max(...cards.map((card) => card.x + card.width)) + MARGIN - x;
  const height = Math.max(...cards.map((card) => card.y + card.height)) + MARGIN - y;
  return svg("g", { class: "frame" }, svg("rect", { x, y, width, height, rx: 12 }),
    svg("text", { x: x + MARGIN, y: y + 19, ...button(`Namespace ${namespace}`, () => open({ namespace })) }, namespace));
}

export function drawCards({ cards, pairs, isGrid }, { selected, search, select, open }) {
  const chosen = cards.find((card) => card.id === selected);
  const isFound = (card) => [...card.members.keys()].some((name) => `${card.group ?? card.title}/${name}`.toLowerCase().includes(search));
  const isLit = (card) => (chosen && !search ? card === chosen : isFound(card));
  const near = new Set(pairs.filter(({ from, to }) => from === chosen || to === chosen).flatMap(({ from, to }) => [from, to]));
  const arrows = pairs.flatMap((pair) => pair.rows.map((row) => arrow(pair, row, isLit(pair.from) || isLit(pair.to) ? "" : "dimmed")));
  const focused = document.activeElement.ariaLabel;
  map.replaceChildren(
    ...[...Map.groupBy(cards.filter((card) => card.group && !isGrid), (card) => card.group)].map(([name, some]) => frame(name, some, open)),
    ...arrows.sort((a, b) => b.classList.contains("answered") - a.classList.contains("answered")),
    ...cards.map((card) => {
      const look = card === chosen ? "selected" : isLit(card) || near.has(card) ? "" : "dimmed";
      const opens = card.focus && (isGrid || card.kind === "namespace");
      return cardShape(card, `${look} ${isGrid ? worst([...card.from, ...card.to]) : ""}`, () => (opens ? open(card.focus) : select(card)));
    }));
  [...map.querySelectorAll("[tabindex]")].find((shape) => shape.ariaLabel === focused)?.focus();
  const box = map.getBBox();
  const [width, height] = [Math.max(box.width + 48, map.clientWidth / 1.25), Math.max(box.height + 48, map.clientHeight / 1.25)];
  map.setAttribute("viewBox", moved ?? [box.x + (box.width - width) / 2, box.y + (box.height - height) / 2, width, height]);
}

export function resetView() {
  moved = undefined;
}

map.addEventListener("wheel", (event) => {
  event.preventDefault();
  const { x, y, width, height } = map.viewBox.baseVal;
  const at = new DOMPoint(event.clientX, event.clientY).matrixTransform(map.getScreenCTM().inverse());
  const scale = 1.002 ** event.deltaY;
  if (arranged.key) map.setAttribute("viewBox", moved = [at.x + (x - at.x) * scale, at.y + (y - at.y) * scale, width * scale, height * scale]);
}, { passive: false });
map.addEventListener("pointermove", ({ buttons, movementX, movementY }) => {
  if (buttons !== 1 || !arranged.key) return;
  const [{ x, y, width, height }, scale] = [map.viewBox.baseVal, map.getScreenCTM().a];
  map.setAttribute("viewBox", moved = [x - movementX / scale, y - movementY / scale, width, height]);
});
