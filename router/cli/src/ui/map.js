// Draws the nodes, their connections and their Pods. A few nodes form a circle. In a larger mesh, this node is in the
// centre, and the others are on rings around it.

import { health, rate, svg } from "./elements.js";

const NODE = 15;
const POD = 4;
// The distance between two rings, and between two nodes on a ring.
const [RING, ROOM] = [86, 80];
// The most Pods that are drawn at a node.
const PODS = 18;
// The most nodes that form a single circle.
const FEW = 20;

const keyOf = (node) => node.peer ?? node.address;

// Returns the place of each node, by its name.
function arrange(nodes) {
  const sorted = [...nodes].sort((a, b) =>
    (b.state === "own") - (a.state === "own") || a.nickname.localeCompare(b.nickname, "en", { numeric: true }));
  const places = new Map();
  const isSmall = nodes.length <= FEW;
  if (!isSmall) places.set(keyOf(sorted.shift()), [0, 0]);
  for (let ring = 2; sorted.length; ring += 1) {
    const radius = isSmall ? Math.max(130, nodes.length * 18) : ring * RING;
    const part = sorted.splice(0, isSmall ? FEW : Math.floor(2 * Math.PI * radius / ROOM));
    part.forEach((node, step) => {
      const angle = 2 * Math.PI * step / part.length - Math.PI / 2;
      places.set(keyOf(node), [radius * Math.cos(angle), radius * Math.sin(angle)]);
    });
  }
  return places;
}

function path(from, ...rest) {
  return `M${from.map(Math.round)}` + rest.map((to) => `L${to.map(Math.round)}`).join("");
}

// Returns the lines between nodes: those of this node with their traffic, and those that other nodes report.
function links({ nodes, peers, rates }, places) {
  const lines = [];
  const own = nodes.find((node) => node.state === "own")?.peer;
  const others = new Set(nodes.filter((node) => node.state === "reachable").map((node) => node.peer));
  for (const { peer, connections } of peers) {
    for (const link of connections) {
      if (link.established && peer < link.peer && others.has(peer) && others.has(link.peer)) {
        lines.push(svg("path", { class: "link", d: path(places.get(peer), places.get(link.peer)) }));
      }
    }
  }
  for (const node of nodes) {
    const [from, to] = [places.get(own), places.get(node.peer)];
    if (node.state !== "reachable" || !from || !to) continue;
    const bits = (rates.get(node.peer)?.sent ?? 0) + (rates.get(node.peer)?.received ?? 0);
    const relay = node.via && places.get(node.via);
    const isTcp = node.transport === "tcp";
    const kind = `${relay ? "relay " : ""}${isTcp ? "tcp " : ""}${bits > 1000 ? "busy" : ""}`;
    const line = svg("path", {
      class: `link own ${kind}`,
      d: relay ? path(from, relay, to) : path(from, to),
    }, svg("title", {}, `${node.nickname}: ${rate(bits)}${isTcp ? " over TCP" : ""}`));
    line.style.strokeWidth = 1.5 + Math.min(Math.log2(1 + bits / 1e6) / 2, 5);
    lines.push(line);
  }
  return lines;
}

function pods(mesh, node, [x, y]) {
  const list = mesh.pods.get(node.peer) ?? [];
  return list.slice(0, PODS).map((pod, at) => {
    const angle = 2 * Math.PI * at / PODS - Math.PI / 2;
    const selected = mesh.selected?.pod === pod.pod ? " selected" : "";
    return svg("circle", {
      class: `pod${selected}`,
      r: POD,
      cx: x + (NODE + 10) * Math.cos(angle),
      cy: y + (NODE + 10) * Math.sin(angle),
      onclick: () => mesh.select({ node: node.peer, pod: pod.pod }),
    }, svg("title", {}, `${pod.pod} ${pod.address}`));
  });
}

// Returns whether a text is an IPv4 address within a prefix.
function contains(prefix, text) {
  const [first, length] = prefix.split("/");
  const block = (address) =>
    Math.floor(address.split(".").reduce((sum, part) => sum * 256 + Number(part), 0) / 2 ** (32 - length));
  return /^\d+(\.\d+){3}$/.test(text) && block(first) === block(text);
}

// Returns the line below a node's name that names the networks to which it leads.
function networks(rows, [x, y]) {
  if (!rows.length) return "";
  const works = rows.every((row) => row.state === "active" || row.state === "standby");
  return svg("text", { class: `network ${works ? "" : "down"}`, x, y: y + NODE + 36 },
    rows[0].prefix + (rows.length > 1 ? ` +${rows.length - 1}` : ""));
}

export function drawMap(map, mesh) {
  const places = arrange(mesh.nodes);
  const isCrowded = mesh.nodes.length > 80;
  const shapes = mesh.nodes.map((node) => {
    const key = keyOf(node);
    const [x, y] = places.get(key);
    const name = node.nickname || key.slice(0, 15);
    const list = mesh.pods.get(node.peer) ?? [];
    const rows = mesh.networks.filter((row) => row.gateway.peer === node.peer);
    const found = !mesh.search || rows.some((row) => contains(row.prefix, mesh.search)) ||
      [name, ...list.map((pod) => `${pod.pod} ${pod.address}`), ...rows.map((row) => row.prefix)]
        .some((text) => text.toLowerCase().includes(mesh.search));
    const [kind, words] = health(node);
    const isSelected = mesh.selected?.node === key && !mesh.selected.pod;
    const select = () => mesh.select({ node: key });
    const shape = svg("g", {
      class: `node ${node.state === "own" ? "self" : ""} ${kind} ${isSelected ? "selected" : ""}`,
      tabindex: 0,
      role: "button",
      "aria-label": [name, node.state, words].filter(Boolean).join(", "),
      onclick: select,
      onkeydown: (event) => event.key === "Enter" && select(),
    }, svg("circle", { r: NODE, cx: x, cy: y }), svg("title", {}, name),
    isCrowded && node.state === "reachable" && kind !== "unhealthy" ? "" : svg("text", { x, y: y + NODE + 22 }, name));
    return svg("g", { class: found ? "" : "dimmed" }, shape, networks(rows, [x, y]), pods(mesh, node, [x, y]));
  });
  const reach = Math.max(150, ...[...places.values()].map(([x, y]) => Math.hypot(x, y))) + 50;
  map.setAttribute("viewBox", `${-reach} ${-reach} ${2 * reach} ${2 * reach}`);
  map.classList.toggle("crowded", isCrowded);
  map.replaceChildren(...links(mesh, places), ...shapes);
}
