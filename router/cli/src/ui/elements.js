// Reads data, creates elements, and formats numbers. Texts from other nodes only ever become text, never markup.

const SVG = "http://www.w3.org/2000/svg";

export async function ask(path, body) {
  const headers = { authorization: `Bearer ${location.hash.slice(1)}`, "content-type": "application/json" };
  const response = await fetch(`/v1/${path}`, { method: body ? "POST" : "GET", headers, body: body && JSON.stringify(body) });
  const answer = await response.json();
  if (!response.ok) throw new Error(answer.message);
  return answer;
}

function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (value !== undefined && value !== false) element.setAttribute(name, value);
  }
  element.append(...children.flat().filter((child) => child !== undefined && child !== ""));
  return element;
}

export const html = (name, attributes = {}, ...children) =>
  build(document.createElement(name), attributes, children);

export const svg = (name, attributes = {}, ...children) =>
  build(document.createElementNS(SVG, name), attributes, children);

// Returns a table with a row for each pair of a name and a value. Empty values are left out.
export const facts = (pairs) =>
  html("table", {}, pairs.filter(([, value]) => value !== undefined && value !== null && value !== "")
    .map(([name, value]) => html("tr", {}, html("th", {}, name), html("td", {}, value))));

// Returns the class and the words for the health that a node reports.
export function health(node) {
  if (node.state !== "own" && node.state !== "reachable") return ["lost", ""];
  if (!node.health) return ["unknown", "unknown"];
  const faults = [...node.health.ready ? [] : ["NOT READY"], ...node.health.problems];
  return faults.length ? ["unhealthy", faults.join(", ")] : ["", "ok"];
}

export function rate(bits) {
  const units = ["bit/s", "kbit/s", "Mbit/s", "Gbit/s"];
  let unit = 0;
  while (bits >= 1000 && unit < 3) [bits, unit] = [bits / 1000, unit + 1];
  return `${unit ? bits.toPrecision(3) : Math.round(bits)} ${units[unit]}`;
}

export function age(seconds) {
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} days`;
}

// Draws the rates of the last hour, or of the time since the daemon started, from samples of growing counters.
export function chart(samples) {
  const [width, height] = [320, 90];
  const end = samples.at(-1)?.time ?? 0;
  const span = Math.max(end - (samples[0]?.time ?? 0), 300);
  const points = samples.slice(1).map((sample, at) => {
    const before = samples[at];
    const seconds = Math.max(sample.time - before.time, 1);
    const bits = (name) => Math.max(sample[name] - before[name], 0) * 8 / seconds;
    return { time: sample.time, sent: bits("sent"), received: bits("received") };
  });
  if (!points.length) return html("p", { class: "faint" }, "No data yet: there is a value every 10 s.");
  const top = Math.max(1000, ...points.flatMap(({ sent, received }) => [sent, received]));
  const line = (name) => svg("polyline", {
    class: name,
    points: points.map((point) =>
      `${width - (end - point.time) / span * width},${height - point[name] / top * (height - 14)}`).join(" "),
  });
  return html("div", {},
    svg("svg", { class: "chart", viewBox: `0 0 ${width} ${height + 14}`, role: "img", "aria-label": "Traffic of the last hour" },
      svg("line", { class: "link", x1: 0, x2: width, y1: height, y2: height }),
      line("sent"), line("received"),
      svg("text", { x: 0, y: 9 }, rate(top)),
      svg("text", { x: 0, y: height + 12 }, `${age(span)} ago`),
      svg("text", { x: width, y: height + 12, "text-anchor": "end" }, "now")),
    html("span", { class: "sent" }, "sent "), html("span", { class: "received" }, "received"));
}
