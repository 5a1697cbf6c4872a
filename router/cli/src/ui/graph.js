// Turns flows into the cards and arrows of a map that is small enough to read.

// With more services than this, a namespace is one card unless it is opened.
const MANY = 30;
// With more cards than this, their names would be too small. They then form a grid without arrows.
const GRID = 50;
// With more ends of one kind, such as nodes, they share a card.
const FEW = 3;
// The most ports on a card, and the most cards and pairs of them on a map.
const [PORTS, CARDS, PAIRS] = [5, 600, 600];
export const OTHER_PORTS = "other ports";
const PLURALS = { node: "Nodes", network: "Networks", address: "Outside" };

export const SEVERITY = { answered: 0, unanswered: 1, denied: 2 };
export const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;
export const portOf = (flow) => (flow.port === null ? "" : `${flow.port}/`) + flow.protocol.toLowerCase();
export const nameOf = (end) => (end.namespace ? `${end.namespace}/${end.name}` : end.name);
export const worst = (flows) => flows.reduce((a, { outcome: b }) => (SEVERITY[b] > SEVERITY[a] ? b : a), "answered");
const total = (flows) => flows.reduce((sum, flow) => sum + flow.connections, 0);

// Returns whether an end is within the focus: a namespace, or one service of it.
const isInside = (end, { namespace, name }) => !namespace || (end.namespace === namespace && (!name || end.name === name));

export function graphOf(allFlows, workloads, focus) {
  const flows = allFlows.filter(({ from, to }) => isInside(from, focus) || isInside(to, focus));
  const running = workloads.filter((workload) => isInside(workload, focus));
  const pods = new Map(workloads.map((workload) => [nameOf(workload), workload.pods]));
  const named = [...running, ...flows.flatMap(({ from, to }) => [from, to])].filter((end) => end.namespace);
  const size = new Set(named.map(nameOf)).size;
  const isCrowded = size > (focus.namespace ? MANY / 2 : MANY) && named.some((end) => end.namespace !== named[0].namespace);
  const outside = Map.groupBy(flows.flatMap(({ from, to }) => [["from", from], ["to", to]]), ([role, end]) => role + end.kind);
  const kinds = new Map([...outside].map(([key, ends]) => [key, new Set(ends.map(([, end]) => end.name)).size]));

  // Outside clients and outside servers have separate cards, so that the map reads from left to right.
  function describe(end, role) {
    const { namespace, name, kind } = end;
    if (!namespace) {
      const number = kinds.get(role + kind);
      return number > FEW
        ? { id: `${role} ${kind}`, kind, title: PLURALS[kind], detail: `${number} different` }
        : { id: `${role} ${kind} ${name}`, kind, title: name, detail: kind === "address" ? "outside" : kind };
    }
    if (isCrowded && namespace !== focus.namespace) return { id: namespace, kind: "namespace", title: namespace, focus: { namespace } };
    const detail = pods.has(nameOf(end)) ? count(pods.get(nameOf(end)), "Pod") : "ended";
    return { id: nameOf(end), kind: "workload", title: name, detail, group: namespace, focus: { namespace, name } };
  }

  const all = new Map();
  function cardOf(end, role, flow) {
    const fresh = describe(end, role);
    if (!all.has(fresh.id)) all.set(fresh.id, { ...fresh, from: [], to: [], members: new Map() });
    const card = all.get(fresh.id);
    if (!card.members.has(end.name)) card.members.set(end.name, []);
    if (flow) [card[role], card.members.get(end.name)].forEach((list) => list.push(flow));
    return card;
  }
  running.forEach((workload) => cardOf(workload));
  const links = flows.map((flow) => ({ flow, from: cardOf(flow.from, "from", flow), to: cardOf(flow.to, "to", flow) }));

  // Returns the most important items in their order, which must not follow the counts, or the map would keep moving.
  function keep(items, most, flowsOf, sign = 1) {
    const weighed = items.map((item) => [item, sign * SEVERITY[worst(flowsOf(item))], total(flowsOf(item))]);
    const kept = new Set(weighed.sort((a, b) => b[1] - a[1] || b[2] - a[2]).slice(0, most).map(([item]) => item));
    return items.filter((item) => kept.has(item));
  }
  const cards = keep([...all.values()], CARDS, (card) => [...card.from, ...card.to]);
  const isGrid = cards.length > GRID && !focus.name;
  cards.forEach((card, index) => {
    const ports = isGrid || card.kind === "namespace" ? [] : [...Map.groupBy(card.to, portOf)];
    // A scan must not push the ports in use off the card.
    const used = ([, some]) => (some.some((flow) => flow.outcome === "answered") ? some.filter((flow) => flow.outcome === "answered") : some);
    const shown = keep(ports, PORTS, used, -1).sort(([a], [b]) => a.localeCompare(b, "en", { numeric: true }));
    const rest = ports.filter((port) => !shown.includes(port)).flatMap(([, some]) => some);
    card.ports = [...shown, ...rest.length ? [[OTHER_PORTS, rest]] : []].map(([name, some]) => ({ name, flows: some }));
    card.detail ??= card.members.size > 1 ? count(card.members.size, "service") : [...card.members.keys()][0].slice(0, 18);
    card.index = index;
  });
  const drawn = links.filter(({ from, to }) => !isGrid && from !== to && from.ports && to.ports);
  const allPairs = [...Map.groupBy(drawn, ({ from, to }) => `${from.index} ${to.index}`).values()]
    .map((some) => ({ from: some[0].from, to: some[0].to, flows: some.map(({ flow }) => flow) }));
  const pairs = keep(allPairs, PAIRS, (pair) => pair.flows);
  for (const pair of pairs) {
    const row = (flow) => pair.to.ports.findIndex(({ name }) => name === portOf(flow) || name === OTHER_PORTS);
    pair.rows = [...Map.groupBy(pair.flows, row)];
  }
  return { flows, cards, pairs, size, isGrid, isCut: cards.length < all.size || pairs.length < allPairs.length };
}
