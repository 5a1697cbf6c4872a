// Shows one of the two views, and keeps it up to date.

import { mesh } from "./hosts.js";
import { services } from "./services.js";

const name = new URLSearchParams(location.search).get("view") === "hosts" ? "hosts" : "services";
const view = name === "hosts" ? mesh : services;

let timer;
view.refresh = async () => {
  clearTimeout(timer);
  try {
    // Each reading costs traffic on the uplinks of other nodes.
    if (!document.hidden) await view.read().then(view.draw);
  } catch (error) {
    document.getElementById("summary").textContent = `No data: ${error.message}`;
  }
  clearTimeout(timer);
  timer = setTimeout(view.refresh, view.interval);
};

document.body.className = name;
for (const link of document.querySelectorAll("nav a")) {
  link.hash = location.hash;
  link.ariaCurrent = link.search.endsWith(name) ? "page" : null;
}
document.getElementById("search").addEventListener("input", ({ target }) => {
  view.search = target.value.trim().toLowerCase();
  if (view.status) view.draw();
});
document.addEventListener("visibilitychange", view.refresh);
view.refresh();
