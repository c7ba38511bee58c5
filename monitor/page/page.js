// This script shows the status of one server, and fetches it again every two seconds. Strings from the cluster are
// always inserted as text, never as HTML, because a member's address could contain a script.
import { Plot } from "./plot.js";

const interval = 2000, span = 300000;
const never = 9e18; // a duration of this many nanoseconds means "not at all"
const byId = (id) => document.getElementById(id);

const count = new Intl.NumberFormat("en", { maximumFractionDigits: 1, notation: "compact" });
const number = (n) => count.format(n);

// A server that has no position yet is counted from the start of the log: a restored group's indexes do not begin at 1.
const entriesBehind = (group, to, from) => Math.max(0, to - (from || group.first - 1));

function duration(seconds) {
  if (seconds === 0) return "0";
  for (const [limit, unit, factor] of [[1e-3, "µs", 1e6], [1, "ms", 1e3], [120, "s", 1], [7200, "min", 1 / 60], [172800, "h", 1 / 3600]]) {
    if (seconds < limit) return `${Number((seconds * factor).toPrecision(3))} ${unit}`;
  }
  return `${Math.round(seconds / 86400)} days`;
}

function bytes(n) {
  const unit = Math.min(4, Math.floor(Math.log2(Math.max(1, n)) / 10));
  return `${Number((n / 1024 ** unit).toPrecision(3))} ${["B", "KiB", "MiB", "GiB", "TiB"][unit]}`;
}

function element(name, text, className) {
  const node = document.createElement(name);
  if (text !== undefined) node.textContent = text;
  if (className) node.className = className;
  return node;
}

const plots = {
  latency: new Plot(byId("latency"), duration),
  throughput: new Plot(byId("throughput"), number),
  lag: new Plot(byId("lag"), number),
};
const points = { latency: [], throughput: [], lag: [] };
let before = null;

// roleOf returns the server's role in a group, for display.
function roleOf(status, group) {
  if (group.fenced) return "stopped";
  if (group.removed) return "removed";
  if (group.membership.learners?.some((m) => m.id === status.identity.server)) return "learner";
  return group.role;
}

// waitingNotes describes what a group waits for. The server does not list these passing states among its problems.
function waitingNotes(group) {
  if (!group.born) return ["Not bootstrapped yet: this server waits for the other initial members, or to be added."];
  if (!group.leader && !group.removed) return ["No leader is known: writes and linearizable reads are unavailable here."];
  return [];
}

function showHealth(list) {
  const section = byId("health");
  section.className = list.length ? "bad" : "";
  section.replaceChildren(...(list.length ? list : ["No problems on this server."]).map((text) => element("p", text)));
}

function showMembers(status, group) {
  const self = status.identity.server, leads = group.role === "leader";
  const progress = new Map();
  for (const p of group.progress ?? []) if (!p.left && !(progress.get(p.id)?.silent < p.silent)) progress.set(p.id, p);
  const peers = new Map((status.transport.peers ?? []).filter((p) => !p.visitor).map((p) => [p.id, p]));
  byId("view").textContent = leads ? "As this server sees them, which is the leader." :
    `As this server sees them.${group.leader ? ` The leader, server ${group.leader}, knows how far each of them is.` : ""}`;
  const seen = new Set();
  const rows = [["voter", group.membership.voters], ["voter", group.membership.outgoing], ["learner", group.membership.learners]]
    .flatMap(([role, list]) => (list ?? []).map((m) => [role, m]))
    .filter(([, m]) => !seen.has(m.id) && seen.add(m.id))
    .sort((a, b) => a[1].id - b[1].id)
    .map(([role, m]) => {
      const p = progress.get(m.id), peer = peers.get(m.id);
      let behind = "", state = "", bad = false;
      if (m.id === self) {
        behind = number(entriesBehind(group, group.commit, group.applied));
        state = "this server";
      } else if (leads && p) {
        behind = number(entriesBehind(group, group.next - 1, p.match));
        bad = p.silent > 3e9;
        state = p.silent > never ? "has not answered" : bad ? `silent for ${duration(p.silent / 1e9)}` : p.state === "snapshot" ? "fetches a snapshot" : "follows";
      } else if (peer) {
        bad = !peer.connected;
        state = peer.connected ? "connected" : `not connected${peer.error ? `: ${peer.error}` : ""}`;
      }
      const row = element("tr");
      row.append(element("td", m.id), element("td", m.id === group.leader ? "leader" : role), element("td", m.address),
        element("td", behind, "number"), element("td", state, bad ? "bad-text" : ""));
      return row;
    });
  byId("members").replaceChildren(...rows);
}

function showFacts(status, group) {
  const facts = [["Term", group.term], ["Committed entry", group.commit], ["Executed entry", group.applied],
    ["Log", `entries ${group.first} to ${group.next - 1}`],
    ["Snapshot", group.snapshot ? `entry ${group.snapshot}, ${bytes(group.snapshot_bytes)}` : "none yet"],
    ["Client sessions", group.sessions], ["Elections started", status.elections],
    ["Syncs", `${number(status.save_calls)}, ${bytes(status.save_bytes)}`]];
  for (const [name, queue] of [["Inbox", group.inbox], ["Uncommitted", group.uncommitted], ["Unexecuted", group.unapplied]]) {
    facts.push([`${name} queue`, `${bytes(queue.bytes)} of ${bytes(queue.bytes_max)}${queue.refused ? `, ${number(queue.refused)} refused` : ""}`]);
  }
  const upgrade = group.upgrade, checks = group.checks;
  facts.push(["Active version", `${upgrade.version}${upgrade.held ? ", held" : upgrade.can_finalize ? ", finalizing is due" : upgrade.finalized ? "" : ", not finalized"}`]);
  for (const b of upgrade.blockers ?? []) facts.push([`Upgrade waits for server ${b.server}`, b.reason]);
  facts.push(["State check", checks.quarantined ? "quarantined" : checks.differences?.length ? "replicas differ" : checks.index ? `entry ${checks.index}` : "none yet"]);
  if (status.room) facts.push(["Free disk space", `${bytes(status.room.free)}, and a reserve of ${bytes(status.room.reserve)}`]);
  for (const [name, at] of Object.entries(status.expiries ?? {})) facts.push([`${name} expires`, `in ${duration(Math.max(0, (new Date(at) - Date.now()) / 1000))}`]);
  if (status.log_lines_lost) facts.push(["Lost log lines", number(status.log_lines_lost)]);
  byId("facts").replaceChildren(...facts.map(([name, value]) => {
    const item = element("div");
    item.append(element("dt", name), element("dd", value));
    return item;
  }));
}

// mean returns the average of the durations measured since the previous status, or null if there were none.
function mean(now, then) {
  const n = now.count - then.count;
  return n > 0 ? (now.sum - then.sum) / n / 1e9 : null;
}

function addPoints(status, group, at) {
  const lag = { "this server": entriesBehind(group, group.commit, group.applied) };
  if (group.role === "leader") for (const p of group.progress ?? []) if (!p.left) lag[`server ${p.id}`] = entriesBehind(group, group.next - 1, p.match);
  points.lag.push({ at, values: lag });
  const old = before?.groups.find((g) => g.group === group.group);
  const seconds = (at - before?.at) / 1000;
  if (old && status.elections >= before.elections && group.commands >= old.commands && seconds > 0) { // else it was started again
    const latency = {}, reads = (g) => g.reads.linearizable + g.reads.lease + g.reads.bounded + g.reads.stale;
    for (const stage of ["queue", "disk", "replication", "apply"]) latency[stage] = mean(status.latency[stage], before.latency[stage]);
    points.latency.push({ at, values: latency });
    points.throughput.push({ at, values: {
      "commands/s": (group.commands - old.commands) / seconds, "queries/s": (reads(group) - reads(old)) / seconds,
      "syncs/s": (status.save_calls - before.save_calls) / seconds } });
  }
  before = { ...status, at };
  for (const name in points) {
    points[name] = points[name].filter((p) => at - p.at <= span);
    plots[name].show([...new Set(points[name].flatMap((p) => Object.keys(p.values)))], points[name], span);
  }
}

function chooseGroup(groups) {
  const select = byId("group"), chosen = Number(select.value) || groups[0].group;
  if (select.options.length !== groups.length) select.replaceChildren(...groups.map((g) => element("option", g.group)));
  select.value = chosen;
  byId("groups").hidden = groups.length < 2;
  return groups.find((g) => g.group === chosen) ?? groups[0];
}

function showEvents(events) {
  byId("events").replaceChildren(...events.map((e) => {
    const item = element("li"), text = [e.kind];
    if (e.role) text.push(`now ${e.role}`);
    if (e.server) text.push(`server ${e.server}`);
    if (e.term) text.push(`term ${e.term}`);
    if (e.index) text.push(`entry ${e.index}`);
    const time = element("time", new Date(e.time).toLocaleTimeString("en-GB"));
    time.dateTime = e.time;
    item.append(time, element("span", text.join(", ") + (e.text ? `: ${e.text}` : "")));
    return item;
  }));
  if (!events.length) byId("events").append(element("li", "None yet."));
}

async function get(path) {
  const answer = await fetch(path, { signal: AbortSignal.timeout(3 * interval) });
  if (!answer.ok) throw new Error(`${path}: ${answer.status} ${await answer.text()}`);
  return answer.json();
}

async function refresh() {
  try {
    const [status, events] = await Promise.all([get("status"), get("events")]);
    byId("name").textContent = document.title = `Server ${status.identity.server}`;
    byId("about").textContent = `oarlock ${status.version}, cluster ${status.identity.cluster}`;
    showEvents(events);
    if (!status.groups?.length) {
      showHealth([...status.problems, "This server has no group yet."]);
      return;
    }
    const group = chooseGroup(status.groups), role = roleOf(status, group);
    byId("role").textContent = role;
    byId("role").className = `role ${role}`;
    showHealth([...status.problems, ...waitingNotes(group)]);
    showMembers(status, group);
    showFacts(status, group);
    addPoints(status, group, Date.now());
  } catch (error) {
    byId("role").textContent = "unreachable";
    byId("role").className = "role unreachable";
    showHealth([`The server does not answer: ${error.message}. What you see below is old.`]);
  }
}

byId("group").addEventListener("change", () => {
  for (const name in points) points[name] = [];
  before = null;
  refresh();
});

for (;;) {
  await refresh();
  await new Promise((resolve) => setTimeout(resolve, interval));
}
