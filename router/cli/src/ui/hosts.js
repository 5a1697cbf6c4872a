// The view of hosts: reads the data of the nodes, and draws them.

import { ask } from "./elements.js";
import { drawMap } from "./map.js";
import { nodePanel, overviewPanel, podPanel } from "./panel.js";

// In a larger mesh, only the selected node is asked for its Pods and traffic.
const ASK_ALL = 40;

const [map, panel, summary] = ["map", "panel", "summary"].map((id) => document.getElementById(id));

export const mesh = {
  interval: 2000, read, draw,
  status: undefined, nodes: [], problems: [], peers: [], history: [], networks: [], exits: [],
  // By the name of the node: this node's traffic with it, its Pods, its dropped packets, and its last counters.
  rates: new Map(), pods: new Map(), drops: new Map(), counters: new Map(),
  selected: undefined, search: "",
  select(selected) {
    Object.assign(mesh, { selected, history: [] });
    mesh.refresh();
  },
};

// Reads the traffic of a node, and computes the rates since the last reading.
async function readTraffic(name, isOwn) {
  const now = await ask(`at/${name}/traffic`);
  const before = mesh.counters.get(name) ?? now;
  mesh.counters.set(name, now);
  const seconds = Math.max(now.time_ms - before.time_ms, 1) / 1000;
  const rates = (item, earlier) => ["sent", "received"].map((key) =>
    Math.max(item[key] - (earlier ?? item)[key], 0) * 8 / seconds);
  mesh.drops.set(name, now.drops.filter((drop) => !drop.normal));
  mesh.pods.set(name, now.pods.map((pod) => {
    const [sentRate, receivedRate] = rates(pod, before.pods.find((other) => other.address === pod.address));
    return { ...pod, sentRate, receivedRate };
  }));
  if (!isOwn) return;
  mesh.rates = new Map(now.peers.map((peer) => {
    const [sent, received] = rates(peer, before.peers.find((other) => other.peer === peer.peer));
    return [peer.peer, { sent, received }];
  }));
}

async function read() {
  [mesh.status, mesh.nodes, mesh.problems] = await Promise.all([ask("status"), ask("status/nodes"), ask("problems")]);
  [mesh.networks, mesh.exits] = mesh.status.networks ? await Promise.all([ask("networks"), ask("exits")]) : [[], []];
  const own = mesh.status.router.name;
  const isSmall = mesh.nodes.length <= ASK_ALL;
  mesh.peers = isSmall ? await ask("status/peers") : [];
  const chosen = mesh.selected?.node;
  const asked = mesh.nodes.filter((node) => node.state === "own" ||
    (node.state === "reachable" && (isSmall || node.peer === chosen)));
  // A node that does not answer keeps its last data.
  await Promise.allSettled(asked.map((node) => readTraffic(node.peer, node.peer === own)));
  const shown = asked.some((node) => node.peer === chosen) ? chosen : own;
  mesh.history = await ask(`at/${shown}/traffic/history`).catch(() => []);
}

function draw() {
  const reachable = mesh.nodes.filter((node) => node.state === "own" || node.state === "reachable").length;
  const pods = mesh.nodes.reduce((sum, node) => sum + node.active, 0);
  summary.textContent = `${mesh.status.router.nickname}: ${reachable} of ${mesh.nodes.length} nodes reachable, ` +
    `${pods.toLocaleString("en")} addresses in use`;
  drawMap(map, mesh);
  const node = mesh.nodes.find((one) => (one.peer ?? one.address) === mesh.selected?.node);
  const pod = node && mesh.pods.get(node.peer)?.find((one) => one.pod === mesh.selected.pod);
  const content = pod ? podPanel(mesh, node, pod) : node ? nodePanel(mesh, node) : overviewPanel(mesh);
  panel.replaceChildren(...content.filter((part) => part !== ""));
}
