// Draws the panel at the side: what needs attention, or the selected node or Pod.

import { age, chart, facts, health, html, rate } from "./elements.js";

const back = (mesh) => html("button", { onclick: () => mesh.select(undefined) }, "Whole mesh");

const trafficTable = (rows) => html("table", {}, rows.map(([name, select, sent, received]) => html("tr", {},
  html("td", {}, html("a", { href: "#", onclick: (event) => { event.preventDefault(); select(); } }, name)),
  html("td", { class: "number sent" }, rate(sent)), html("td", { class: "number received" }, rate(received)))));

export function overviewPanel(mesh) {
  const { problems } = mesh;
  const none = mesh.nodes.every((node) => node.health) ? "No problems" : "No problems known";
  const busy = mesh.nodes.filter((node) => mesh.rates.has(node.peer)).map((node) => [node, mesh.rates.get(node.peer)])
    .sort(([, a], [, b]) => b.sent + b.received - a.sent - a.received).slice(0, 12);
  return [
    html("h2", {}, problems.length ? `${problems.length} problem${problems.length > 1 ? "s" : ""}` : none),
    html("ul", {}, problems.map((text) => html("li", { class: "problem" }, text))),
    html("h3", {}, "This node's traffic"), chart(mesh.history),
    html("h3", {}, "With other nodes"),
    trafficTable(busy.map(([node, { sent, received }]) =>
      [node.nickname, () => mesh.select({ node: node.peer }), sent, received])),
  ];
}

export function nodePanel(mesh, node) {
  const relay = mesh.nodes.find((other) => other.peer === node.via);
  const list = mesh.pods.get(node.peer) ?? [];
  const drops = mesh.drops.get(node.peer) ?? [];
  const states = { own: "this node", reachable: "reachable", unreachable: "unreachable", failing: "not connected" };
  return [
    back(mesh),
    html("h2", {}, node.nickname || node.address),
    facts([
      ["State", states[node.state] + (node.since_s === null ? "" : ` for ${age(node.since_s)}`)],
      ["Health", health(node)[1]],
      ["Path", relay ? `through ${relay.nickname}` : node.path],
      ["Transport", node.transport],
      ["Round trip", node.rtt_us === null ? "" : `${(node.rtt_us / 1000).toFixed(2)} ms`],
      ["Loss", node.loss_percent ? `${node.loss_percent} %` : ""],
      ["Addresses", `${node.active} in use`],
      ["Gateway to", mesh.networks.filter((row) => row.gateway.peer === node.peer).slice(0, 20)
        .map((row) => `${row.prefix} (${row.state})`).join(", ")],
      ["Exit for", mesh.exits.filter((exit) => exit.nodes.some((one) => one.peer === node.peer))
        .map((exit) => exit.name).join(", ")],
      ["Version", node.version],
      ["Name", node.peer?.slice(0, 10)],
      ["Reason", node.detail],
    ]),
    html("h3", {}, "Traffic with all nodes"), chart(mesh.history),
    html("h3", {}, `Pods (${list.length})`),
    trafficTable(list.map((pod) =>
      [pod.pod, () => mesh.select({ node: node.peer, pod: pod.pod }), pod.sentRate, pod.receivedRate])),
    drops.length ? html("h3", {}, "Dropped packets") : "",
    html("table", {}, drops.map((drop) => html("tr", {},
      html("td", {}, drop.meaning), html("td", { class: "number" }, drop.packets.toLocaleString("en"))))),
  ];
}

export function podPanel(mesh, node, pod) {
  return [
    back(mesh),
    html("h2", {}, pod.pod),
    facts([
      ["Address", pod.address],
      ["Node", node.nickname],
      ["Sends", rate(pod.sentRate)],
      ["Receives", rate(pod.receivedRate)],
    ]),
  ];
}
