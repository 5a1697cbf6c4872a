// The view of services: reads the flows of the mesh, and draws their map and the panel beside it.

import { arrange, drawCards, resetView } from "./cards.js";
import { age, ask, html } from "./elements.js";
import { SEVERITY, count, graphOf, nameOf, portOf } from "./graph.js";

// The most flows under one heading of the panel.
const LISTED = 30;

const [panel, summary, period, dns, nodes] = ["panel", "summary", "period", "dns", "nodes"].map((id) => document.getElementById(id));

export const services = {
  interval: 10000, read, draw, status: undefined, problems: [], selected: undefined, search: "",
  select(card) {
    services.selected = services.selected === card.id ? undefined : card.id;
    draw();
  },
  // The focus is part of the address, so that the browser's history works.
  open(focus) {
    history.pushState(null, "", `?${new URLSearchParams(focus)}${location.hash}`);
    refocus();
  },
};

function refocus() {
  services.selected = undefined;
  resetView();
  draw();
}

async function read() {
  [services.status, services.problems] = await Promise.all([ask("flows", { since_s: Number(period.value) || null }), ask("problems")]);
}

function flowList(heading, flows, label = ({ from, to }) => [from, to]) {
  if (!flows.length) return [];
  const sorted = flows.toSorted((a, b) => SEVERITY[b.outcome] - SEVERITY[a.outcome] || b.connections - a.connections);
  const end = (one) => (one.kind === "node" ? `node ${one.name}` : one.kind === "network" ? one.addresses : nameOf(one));
  const item = (flow) => html("li", { class: flow.outcome },
    html("div", {}, label(flow).map(end).join(" → ")),
    html("small", {}, html("code", {}, portOf(flow)), ` ${flow.connections.toLocaleString("en")} ${flow.outcome}, ${age(flow.age_s)} ago`),
    flow.rule ? html("small", {}, flow.rule) : "");
  return [
    html("h3", {}, `${heading} (${flows.length})`), html("ul", { class: "flows" }, sorted.slice(0, LISTED).map(item)),
    flows.length > LISTED ? html("p", { class: "faint" }, html("code", {}, "weft flows"), " lists all.") : "",
  ];
}

function cardPanel(card) {
  return [
    html("h2", {}, card.group ? card.id : card.title), html("p", { class: "faint" }, card.detail),
    card.focus ? html("button", { onclick: () => services.open(card.focus) }, "Show only its connections") : "",
    ...flowList("Incoming", card.to, card.group && (({ from }) => [from])),
    ...flowList("Outgoing", card.from, card.group && (({ to }) => [to])),
  ];
}

function overviewPanel({ flows }, { namespace, name }) {
  const having = (outcome) => flows.filter((flow) => flow.outcome === outcome);
  return [
    html("h2", {}, [namespace, name].filter(Boolean).join("/") || "All namespaces"),
    flows.length ? "" : html("p", { class: "faint" }, "No connection was seen in this period."),
    ...flowList("Denied", having("denied")), ...flowList("Unanswered", having("unanswered")), ...flowList("Answered", having("answered")),
  ];
}

let drawings = 0;
async function draw() {
  const { flows, workloads, gaps, covers_s: covers } = services.status;
  const focus = Object.fromEntries(new URLSearchParams(location.search));
  const isShown = ({ from, to, port, outcome }) =>
    outcome !== "answered" || (port === 53 ? dns.checked : nodes.checked || (from.kind !== "node" && to.kind !== "node"));
  const [graph, drawing] = [graphOf(flows.filter(isShown), workloads, focus), drawings += 1];
  await arrange(graph);
  if (drawing !== drawings) return;
  drawCards(graph, services);
  summary.textContent = `${count(graph.size, "service")} and ${count(graph.flows.length, "flow")} in the last ${age(covers)}`;
  const card = graph.cards.find(({ id }) => id === services.selected);
  const notices = [
    services.problems.length && html("a", { href: `?view=hosts${location.hash}` }, `The mesh has ${count(services.problems.length, "problem")}.`),
    graph.isGrid && "Select a card to see its connections.",
    graph.isCut && "The map leaves out the least busy services and connections.",
    ...gaps.map((gap) => `The record is incomplete: ${gap}`),
  ];
  panel.replaceChildren(
    focus.namespace ? html("button", { class: "back", onclick: () => services.open({}) }, "All namespaces") : "",
    ...notices.filter(Boolean).map((notice) => html("p", { class: "notice" }, notice)),
    ...card ? cardPanel(card) : overviewPanel(graph, focus));
}

period.addEventListener("change", () => services.refresh());
[dns, nodes].forEach((box) => box.addEventListener("change", () => services.status && draw()));
addEventListener("popstate", () => services.status && refocus());
