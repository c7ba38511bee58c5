// This module draws the map of shards over servers.
import { byId, element, keyed, show, whole } from "./dom.js";

const marks = { l: "leader", f: "follower", a: "arriving", e: "leaving", p: "problem", n: "no-leader", s: "silent" };
const words = { "no-leader": "knows no leader", silent: "down, or does not answer" };

function serverRow(server, shards, self, nameOf) {
  const states = [server.down ? "down" : server.silent && "does not answer", server.draining && "draining",
    server.arriving && `${whole(server.arriving)} arriving`, server.leaving && `${whole(server.leaving)} leaving`].filter(Boolean);
  const label = element("p", [element("b", nameOf(server.id)), server.id === self ? " (this one)" : "", server.zone ? `, zone ${server.zone}` : "",
    `: ${whole(server.replicas)} replicas, ${whole(server.leaders)} leaders`, states.length ? ", " : "",
    element("span", states.join(", "), server.silent ? "bad-text" : "warn-text")]);
  const strip = element("div", [...server.marks].map((letter, i) => {
    const mark = marks[letter], cell = element("i", [], mark);
    cell.title = mark ? `${shards[i]}: ${words[mark] ?? mark}` : shards[i];
    return cell;
  }), shards.length > 96 ? "strip dense" : "strip");
  strip.setAttribute("aria-hidden", "true"); // The label and the list of problems have the same facts.
  return keyed(server.id, element("div", [label, strip]));
}

// showShards shows the response of /shards. nameOf returns a server's name.
export function showShards(map, self, nameOf) {
  const stages = Object.entries(map.stages).map(([stage, n]) => `${whole(n)} ${stage}`).join(", ");
  show(byId("stock"), [`${whole(map.sets)} ${map.sets === 1 ? "set" : "sets"}${stages ? `; shards: ${stages}` : ""}.`,
    map.paused ? " Balancing is paused." : "", map.unknown_leaders ? ` Shards without a known leader: ${whole(map.unknown_leaders)}.` : ""]);
  byId("parts").hidden = map.parts.length < 2;
  show(byId("part"), map.parts.map((name, i) => new Option(name, i)));
  show(byId("map"), map.servers.map((s) => serverRow(s, map.shards, self, nameOf)));
  show(byId("troubled"), map.problems.map((text) => keyed(text, element("p", `${text}.`, "bad-text"))));
}
