// This module draws the map of shards over servers. Strings from the cluster are always inserted as text.
const byId = (id) => document.getElementById(id);
const marks = { l: "leader", f: "follower", a: "arriving", e: "leaving", p: "problem" };
const whole = (n) => n.toLocaleString("en");

function element(name, text, className) {
  const node = document.createElement(name);
  if (text !== undefined) node.textContent = text;
  if (className) node.className = className;
  return node;
}

function serverRow(server, shards, self) {
  const states = [server.down && "down", server.draining && "draining", server.arriving && `${whole(server.arriving)} arriving`,
    server.leaving && `${whole(server.leaving)} leaving`].filter(Boolean);
  const label = element("p"), strip = element("div", undefined, "strip"), row = element("div");
  label.append(element("b", `Server ${server.id}`), server.id === self ? " (this one)" : "", server.zone ? `, zone ${server.zone}` : "",
    `: ${whole(server.replicas)} replicas, ${whole(server.leaders)} leaders`, states.length ? ", " : "",
    element("span", states.join(", "), server.down ? "bad-text" : "warn-text"));
  strip.setAttribute("aria-hidden", "true"); // The label has the same facts as totals.
  strip.classList.toggle("dense", shards.length > 96);
  strip.append(...[...server.marks].map((mark, i) => {
    const cell = element("i", undefined, marks[mark]);
    cell.title = marks[mark] ? `${shards[i]}: ${marks[mark]}` : shards[i];
    return cell;
  }));
  row.append(label, strip);
  return row;
}

let drawn = "";

// showShards shows the response of /shards. An unchanged map is left alone, so that a tooltip stays open.
export function showShards(map, self) {
  byId("shards").hidden = !map;
  if (!map || drawn === JSON.stringify(map)) return;
  drawn = JSON.stringify(map);
  const stages = Object.entries(map.stages).map(([stage, n]) => `${whole(n)} ${stage}`).join(", ");
  byId("stock").textContent = `${whole(map.sets)} ${map.sets === 1 ? "set" : "sets"}${stages ? `; shards: ${stages}` : ""}.${map.paused ? " Balancing is paused." : ""}`;
  if (map.unknown_leaders) byId("stock").append(` Shards whose leader this server does not know: ${whole(map.unknown_leaders)}; see oarlock status.`);
  byId("parts").hidden = map.parts.length < 2;
  if ([...byId("part").options].map((o) => o.text).join() !== map.parts.join()) byId("part").replaceChildren(...map.parts.map((name, i) => new Option(name, i)));
  byId("part").value = map.part;
  byId("map").replaceChildren(...map.servers.map((s) => serverRow(s, map.shards, self)));
  byId("troubled").replaceChildren(...map.problems.map((text) => element("p", `${text.charAt(0).toUpperCase()}${text.slice(1)}.`, "bad-text")));
}
