// The script of the page at /ui. It shows /v1/overview, whose fields `api.rs` and `dashboard.rs` describe, and judges nothing itself.

/**
 * @typedef {Node | string} Content
 * @typedef {{ address: string, datacenter: string, rack: string, state: string, up: boolean, datastore_up: boolean }} Member
 * @typedef {Member & { host: string, this_node: boolean, tokens: number[], share: number }} RingMember
 * @typedef {Member & { latency: ?number[], waiting: number, missed_writes: number, hints_pending?: number, hints_oldest_seconds?: number }} Peer
 * @typedef {{ level: string, subject: string, finding: string, action: string, nodes: string[] }} Finding
 * @typedef {{ address: string, name: string, state: string, percent: number, seconds: number, per_second: ?number,
 *   unit: ?string, seconds_left: ?number }} Job
 * @typedef {{ address: string, keys: ?number, memory_bytes: ?number }} MemberData
 * @typedef {{ summary: string, check: { healthy: boolean, findings: Finding[] }, members: MemberData[], jobs: Job[] }} Health
 * @typedef {{ values: (?number)[], name: string, color: string, dash?: string }} Line
 * @typedef {object} Overview
 * @property {number} at
 * @property {{ host: string, datacenter: string, rack: string, version: string, state: string, not_ready: string[],
 *   datastore_up: boolean, uptime_seconds: number, log: Record<string, string | number> }} node
 * @property {{ cpu_seconds: number }} counters
 * @property {{ clients: number, memory_bytes: number }} gauges
 * @property {{ epoch: number, limits: number[], stages: { stage: string, seconds: number }[] }} latency
 * @property {Peer[]} peers
 * @property {RingMember[]} ring
 * @property {{ key: string, requests_per_second: number, writes_per_second: number, share: number }[]} hot_keys
 * @property {{ age_seconds: number, duration_seconds: number, request_bytes: number, reply_bytes: number, command: string,
 *   key: string, client: string, stages: ?string }[]} slow_log
 * @property {?{ why_off: ?string, requests: number, by_kernel: number, guard: string[],
 *   by_daemon: { reason: string, requests: number, explanation: string }[] }} fast_path
 * @property {boolean} key_names_hidden
 * @property {?Health} health
 * @property {{ age_seconds: number, level: string, message: string }[]} events
 * @property {Record<"age_seconds" | "requests" | "kernel" | "errors" | "missed_writes", number[]>
 *   & Record<"read_p50" | "read_p99" | "write_p99" | "datastore_p99", (?number)[]>} history
 */

// Milliseconds between two requests. The shorter time applies while the node has no result of its check.
const INTERVAL = 2000, INTERVAL_CHECKING = 500;
// Few requests go to a single peer, so their latencies are those of the last 10 intervals.
const DOCUMENTS_MAX = 11;
/** The class for each level of a finding. @type {Record<string, "bad" | "busy" | "warn">} */
const TONES = { problem: "bad", progress: "busy", warning: "warn" };
const FINDINGS_MAX = 8, NONE = "–";
/** @type {Overview[]} */
const documents = [];
let isPaused = false;
/** @param {string} id */
const get = id => /** @type {HTMLElement} */ (document.getElementById(id));

// Text from the node is only ever set as text: a key may look like HTML.
/** @param {string} name @param {Record<string, string | number>} attributes @param {Content[]} children */
function make(name, attributes = {}, ...children) {
  const isSvg = ["svg", "path", "line", "text", "title", "polyline"].includes(name);
  const element = isSvg ? document.createElementNS("http://www.w3.org/2000/svg", name) : document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, String(value));
  element.append(...children);
  return element;
}

/** @param {number} value @param {number} count */
const digits = (value, count) => value.toLocaleString("en", { maximumFractionDigits: count });
/** @param {number} value */
function short(value) {
  for (const [unit, size] of Object.entries({ G: 1e9, M: 1e6, k: 1e3 })) if (value >= size) return digits(value / size, 1) + unit;
  return digits(value, value < 10 && value % 1 ? 1 : 0);
}
/** @param {number} value */
const bytes = value => short(value).replace(/[GMk]?$/, unit => ` ${unit}B`);
/** @param {number} seconds */
function time(seconds) {
  if (seconds < 0.000995) return digits(seconds * 1e6, 0) + " µs";
  if (seconds < 0.995) return digits(seconds * 1e3, seconds < 0.0995 ? 1 : 0) + " ms";
  return digits(seconds, 1) + " s";
}
/** @param {number} seconds */
function age(seconds) {
  if (seconds < 60) return Math.round(seconds) + " s";
  if (seconds < 3600) return Math.floor(seconds / 60) + " min";
  if (seconds < 86400) return Math.floor(seconds / 3600) + " h " + Math.floor(seconds % 3600 / 60) + " min";
  return Math.floor(seconds / 86400) + " d " + Math.floor(seconds % 86400 / 3600) + " h";
}
/** @param {number} share */
const percent = share => digits(share * 100, 0) + " %";
/** @param {number} value */
const micros = value => time(value / 1e6);
/** @param {number} value */
const rate = value => short(value) + "/s";
/** @param {number | null | undefined} value @param {(value: number) => string} format */
const orNone = (value, format) => value === null || value === undefined ? NONE : format(value);

// The time within which a part of the replies came, from the buckets of two documents.
/** @param {Overview} now @param {Overview} before @param {number[]} counts @param {number[]} earlier @param {number} part */
function percentile(now, before, counts, earlier, part) {
  // The node empties its buckets from time to time. Empty ones at the end may be left out.
  if (now.latency.epoch === before.latency.epoch) counts = counts.map((count, index) => Math.max(0, count - (earlier[index] ?? 0)));
  const all = counts.reduce((sum, count) => sum + count, 0);
  if (all <= 0) return null;
  let seen = 0;
  const index = counts.findIndex(count => (seen += count) >= all * part);
  const limits = now.latency.limits;
  return (limits[index] + (limits[index + 1] ?? limits[index])) / 2e6;
}

/** @param {HTMLElement} place @param {number[]} ages @param {Line[]} lines @param {(value: number) => string} format */
function chart(place, ages, lines, format) {
  const width = Math.max(260, place.clientWidth), height = 150, left = 52, bottom = 18;
  const svg = make("svg", { viewBox: `0 0 ${width} ${height}`, height, role: "img" });
  const values = lines.flatMap(line => line.values.map(value => value ?? 0));
  // One, two or five times a power of ten.
  const highest = Math.max(...values, 0) || 1, power = 10 ** Math.floor(Math.log10(highest));
  const top = [1, 2, 5, 10].map(times => times * power).find(limit => limit >= highest) ?? highest;
  /** @param {number} value */
  const y = value => 8 + (height - bottom - 8) * (1 - value / top);
  // The axis grows by whole minutes.
  const span = Math.max(60, Math.ceil((ages[0] ?? 0) / 60) * 60);
  const xs = ages.map(seconds => width - 4 - (width - left - 4) * seconds / span);
  for (const part of [0, 0.5, 1]) {
    svg.append(make("line", { x1: left, x2: width, y1: y(top * part), y2: y(top * part), stroke: "var(--grid)" }));
    svg.append(make("text", { x: left - 6, y: y(top * part) + 4, "text-anchor": "end" }, format(top * part)));
  }
  svg.append(make("text", { x: left, y: height - 3 }, age(span) + " ago"));
  svg.append(make("text", { x: width, y: height - 3, "text-anchor": "end" }, "now"));
  const legend = make("ul", { class: "legend" }), words = [];
  for (const line of lines) {
    // A time without requests is a gap.
    /** @type {string[]} */
    let points = [];
    const draw = () => {
      if (points.length) svg.append(make("polyline", { points: points.join(" "), fill: "none", stroke: line.color, "stroke-width": 2, "stroke-linejoin": "round", "stroke-linecap": "round", "stroke-dasharray": line.dash ?? "none" }));
      points = [];
    };
    line.values.forEach((value, index) => value === null ? draw() : points.push(`${xs[index].toFixed(1)},${y(value).toFixed(1)}`));
    draw();
    const text = `${line.name} ${orNone(line.values.at(-1), format)}`;
    legend.append(make("li", {}, make("i", { style: `border-top: 3px ${line.dash ? "dashed" : "solid"} ${line.color}` }), text));
    words.push(text);
  }
  svg.setAttribute("aria-label", words.join(", "));
  place.replaceChildren(svg, legend);
}

/** @param {HTMLElement} place @param {string[]} titles @param {Content[][]} rows @param {string} empty */
function table(place, titles, rows, empty) {
  if (!rows.length) return place.replaceChildren(make("p", { class: "empty" }, empty));
  /** @param {string} kind @param {Content} value @param {string} title */
  const cell = (kind, value, title) => make(kind, title.startsWith("#") ? { class: "number" } : title === "Key" ? { class: "key" } : {}, value);
  const head = make("tr", {}, ...titles.map(title => cell("th", title.replace("#", ""), title)));
  const body = rows.map(row => make("tr", {}, ...row.map((value, index) => cell("td", value, titles[index]))));
  // A table that is being scrolled stays where it is.
  const from = place.scrollLeft;
  place.replaceChildren(make("table", {}, make("thead", {}, head), make("tbody", {}, ...body)));
  place.scrollLeft = from;
}

// The state of a member, with the most severe finding that names it.
/** @param {Member} node */
function conditionOf(node) {
  const health = documents.at(-1)?.health;
  const finding = health?.check.findings.find(one => one.nodes.includes(node.address));
  const copy = health?.jobs.find(job => job.address === node.address && job.unit);
  const title = finding?.finding ?? "", state = node.state.toLowerCase().replace("_", " ");
  if (!node.up) return { text: "down", tone: "bad", title };
  // Peers do not read a datastore during its copy, so they may report it as away.
  if (finding?.level === "progress") return { text: copy ? `${copy.name} ${copy.percent} %` : state, tone: "busy", title };
  if (!node.datastore_up) return { text: "no datastore", tone: "bad", title };
  if (finding) return { text: `${state}, ${finding.level}`, tone: TONES[finding.level], title };
  return { text: state, tone: node.state === "NORMAL" ? "good" : "warn", title };
}

/** @param {Member} node */
function stateOf(node) {
  const { text, tone, title } = conditionOf(node);
  return make("span", { class: tone, title }, text);
}

// A circle for each datacenter, a band for each rack, an arc for each range of tokens.
/** @param {RingMember[]} ring */
function rings(ring) {
  const figures = [];
  for (const datacenter of new Set(ring.map(node => node.datacenter))) {
    const svg = make("svg", { viewBox: "-110 -110 220 220", role: "img" });
    const racks = [...new Set(ring.filter(node => node.datacenter === datacenter).map(node => node.rack))];
    const band = Math.min(26, 80 / racks.length);
    racks.forEach((rack, index) => {
      const outer = 105 - index * band, inner = outer - band + 3;
      const owners = ring.filter(node => node.datacenter === datacenter && node.rack === rack);
      const tokens = owners.flatMap(node => node.tokens.map(token => ({ token, node }))).sort((a, b) => a.token - b.token);
      tokens.forEach(({ token, node }, at) => {
        const start = tokens.length === 1 ? 0 : tokens[(at || tokens.length) - 1].token / 2 ** 32, end = tokens.length === 1 ? 0.9995 : token / 2 ** 32;
        const long = (end - start + 1) % 1 > 0.5 ? 1 : 0;
        /** @param {number} radius @param {number} part */
        const point = (radius, part) => `${(radius * Math.sin(part * 2 * Math.PI)).toFixed(2)} ${(-radius * Math.cos(part * 2 * Math.PI)).toFixed(2)}`;
        const d = `M${point(outer, start)}A${outer} ${outer} 0 ${long} 1 ${point(outer, end)}L${point(inner, end)}A${inner} ${inner} 0 ${long} 0 ${point(inner, start)}Z`;
        svg.append(make("path", { d, fill: `var(--${conditionOf(node).tone})`, class: node.this_node ? "own" : "" },
          make("title", {}, `${node.address}, ${rack}: ${stateOf(node).textContent}`)));
      });
    });
    const missing = ring.filter(node => node.datacenter === datacenter && !(node.up && node.datastore_up)).length;
    svg.setAttribute("aria-label", `${datacenter}: racks: ${racks.length}, nodes that do not serve: ${missing}`);
    figures.push(make("figure", {}, svg, make("figcaption", {}, `${datacenter}, from outside: ${racks.join(", ")}`)));
  }
  get("rings").replaceChildren(...figures);
}

// Members that need a look come first.
/** @template {Member} T @param {T[]} members */
function worstFirst(members) {
  /** @param {Member} member */
  const rank = member => member.up ? ["bad", "busy", "warn", "good"].indexOf(conditionOf(member).tone) : -1;
  return [...members].sort((a, b) => rank(a) - rank(b));
}

/** @param {"good" | "busy" | "warn" | "bad" | "unknown"} level @param {string} text @param {Finding[]} findings */
function showVerdict(level, text, findings = []) {
  get("health").dataset.level = level;
  // A screen reader announces every change of this element.
  if (get("verdict").textContent !== text) get("verdict").textContent = text;
  const items = findings.slice(0, FINDINGS_MAX).map(({ level, subject, finding, action }) =>
    make("li", {}, make("b", { class: TONES[level] }, level), ` ${subject}: ${finding}; `, make("span", { class: "dim" }, action)));
  if (findings.length > FINDINGS_MAX) items.push(make("li", { class: "dim" }, `\`dynomite admin check\` lists all ${findings.length} findings.`));
  get("findings").replaceChildren(...items);
  document.title = `${level === "bad" ? "Problem – " : ""}${get("name").textContent} – Dynomite`;
}

/** @param {Overview} now */
function showHeader({ node, health }) {
  get("name").textContent = node.host;
  // Only the verdict is ever green, because a node that works may be in a cluster that does not.
  const state = make("span", { class: node.state === "NORMAL" ? "" : "warn" }, node.state.toLowerCase().replace("_", " "));
  const datastore = make("span", { class: node.datastore_up ? "" : "bad" }, node.datastore_up ? "up" : "away");
  get("place").replaceChildren(`${node.datacenter}/${node.rack} · `, state, " · datastore ", datastore, ` · ${node.version} · up ${age(node.uptime_seconds)}`);
  if (node.not_ready.length) get("place").append(make("span", { class: "warn" }, ` · not ready: ${node.not_ready.join(", ")}`));
  if (!health) return showVerdict("unknown", "The node is checking the cluster.");
  const { findings } = health.check;
  // The most severe finding is the first.
  showVerdict(findings.length ? TONES[findings[0].level] : "good", health.summary, findings);
}

/** @param {Job} job */
function figuresOf(job) {
  const parts = [`${job.percent} %`, `${job.state} for ${age(job.seconds)}`];
  if (job.per_second !== null) parts.push(`${short(job.per_second)} ${job.unit}/s`);
  if (job.seconds_left !== null) parts.push(`${age(job.seconds_left)} left`);
  return parts.join(", ");
}

/** @param {Overview} now */
function showActivity({ health, events }) {
  const jobs = (health?.jobs ?? []).map(job => make("li", {}, `${job.name} on ${job.address}`,
    make("progress", { max: 100, value: job.percent, "aria-label": job.name }), figuresOf(job)));
  get("jobs").replaceChildren(...jobs);
  get("jobs").parentElement?.toggleAttribute("hidden", !jobs.length);
  const lines = events.map(event => make("li", {}, make("span", { class: "dim" }, age(event.age_seconds) + " ago"),
    make("span", { class: event.level === "info" ? "" : event.level === "warn" ? "warn" : "bad" }, event.message)));
  get("events").replaceChildren(lines.length ? make("ul", {}, ...lines) : make("p", { class: "empty" }, "None since the start."));
}

/** @param {Overview} now */
function showLoad({ at, history, gauges, counters }) {
  const [requests, kernel, errors, missed] = [history.requests, history.kernel, history.errors, history.missed_writes].map(values => values.at(-1));
  const before = documents.at(-2);
  const cpu = before && at > before.at ? Math.max(0, counters.cpu_seconds - before.counters.cpu_seconds) * 1e6 / (at - before.at) : null;
  /** @param {string} name @param {string} value */
  const figure = (name, value, isBad = false) => make("div", {}, make("dt", {}, name), make("dd", isBad ? { class: "bad" } : {}, value));
  get("figures").replaceChildren(
    figure("Requests", orNone(requests, rate)),
    figure("99 % of reads", orNone(history.read_p99.at(-1), micros)),
    figure("By the kernel", requests ? percent(Math.min(1, (kernel ?? 0) / requests)) : NONE),
    figure("Errors", orNone(errors, rate), Boolean(errors)),
    figure("Missed writes", orNone(missed, rate), Boolean(missed)),
    figure("Clients", short(gauges.clients)),
    figure("Memory", bytes(gauges.memory_bytes)),
    figure("CPU", orNone(cpu, percent)),
  );
  chart(get("requests"), history.age_seconds, [
    { values: history.requests, name: "all", color: "var(--one)" },
    { values: history.kernel, name: "by the kernel", color: "var(--two)", dash: "5 3" },
    { values: history.errors, name: "errors", color: "var(--bad)", dash: "2 4" },
  ], short);
  chart(get("latency"), history.age_seconds, [
    { values: history.read_p99, name: "reads 99 %", color: "var(--one)" },
    { values: history.read_p50, name: "reads 50 %", color: "var(--one)", dash: "2 4" },
    { values: history.write_p99, name: "writes 99 %", color: "var(--two)" },
    { values: history.datastore_p99, name: "datastore 99 %", color: "var(--three)", dash: "5 3" },
  ], micros);
}

/** @param {Overview} now */
function showFastPath({ at, fast_path: usage }) {
  if (!usage) return;
  const state = usage.why_off ? `off: ${usage.why_off}` : "on";
  get("kernel").textContent = `The fast path is ${state}. The kernel has served ${digits(usage.by_kernel, 0)} of ${digits(usage.requests, 0)} requests since the start.`;
  const before = documents.at(-2);
  table(get("reasons"), ["#By the daemon", "#Now", "Reason", "Explanation"], usage.by_daemon.map(({ reason, requests, explanation }) => {
    const earlier = before?.fast_path?.by_daemon.find(row => row.reason === reason)?.requests ?? 0;
    const perSecond = before && at > before.at ? Math.max(0, requests - earlier) * 1e6 / (at - before.at) : null;
    const parts = explanation.split("`").map((text, index) => index % 2 ? make("code", {}, text) : text);
    return [digits(requests, 0), orNone(perSecond, rate), reason, make("span", {}, ...parts)];
  }), "The daemon has served no request.");
  get("guard").textContent = usage.guard.join(" ");
}

// The part of the requests' time that each stage of the log has taken since the oldest document.
/** @param {Overview} now @returns {string[][]} */
function stageShares(now) {
  const before = now === documents[0] ? [] : documents[0].latency.stages;
  const added = now.latency.stages.map(({ seconds }, index) => Math.max(0, seconds - (before[index]?.seconds ?? 0)));
  const all = added.reduce((sum, seconds) => sum + seconds, 0);
  return all > 0 ? now.latency.stages.map(({ stage }, index) => [`Time in stage ${stage}`, percent(added[index] / all)]) : [];
}

/** @param {Overview} now */
function showMembers(now) {
  rings(now.ring);
  table(get("nodes"), ["Node", "State", "#Keys", "#Memory", "#Owns", "Place"], worstFirst(now.ring).map(node => {
    const data = now.health?.members.find(member => member.address === node.address);
    const link = node.this_node ? make("b", { title: "This node" }, node.address) : make("a", { href: `${location.protocol}//${node.host}:${location.port}/ui` }, node.address);
    return [link, stateOf(node), orNone(data?.keys, short), orNone(data?.memory_bytes, bytes), percent(node.share), `${node.datacenter}/${node.rack}`];
  }), "This node knows no ring.");
  table(get("peers"), ["Peer", "State", "#99 %", "#Waiting", "#Missed", "#Hints", "#Lag"], worstFirst(now.peers).map(peer => {
    const earlier = documents[0].peers.find(earlier => earlier.address === peer.address);
    const latency = percentile(now, documents[0], peer.latency ?? [], earlier?.latency ?? [], 0.99);
    return [peer.address, stateOf(peer), orNone(latency, time), short(peer.waiting), short(peer.missed_writes),
      orNone(peer.hints_pending, short), orNone(peer.hints_oldest_seconds || null, age)];
  }), "This node has no peers.");
  const log = now.node.log;
  /** @param {string} name */
  const count = name => short(Number(log[name]));
  get("log").parentElement?.toggleAttribute("hidden", !log.state);
  const lags = now.peers.filter(peer => `lag_entries_${peer.address}` in log).map(({ address }) =>
    [`Lag of ${address}`, `${count(`lag_entries_${address}`)} entries, ${log[`lag_seconds_${address}`]} s`]);
  const details = log.enabled ? [["Leader", `${log.leader || "none"}`], ["Conflicts", count("conflicts")], ["Images", count("images")], ...stageShares(now), ...lags] : [];
  table(get("log"), ["Figure", "Value"], [["State", `${log.state ?? ""}`], ...details], "");
}

/** @param {Overview} now */
function showRequests(now) {
  table(get("keys"), ["Key", "#Requests", "#Writes", "#Share"],
    now.hot_keys.map(key => [key.key, rate(key.requests_per_second), rate(key.writes_per_second), percent(key.share)]),
    "No key was asked for often in the last seconds.");
  table(get("slow"), ["When", "#Took", "#Request", "#Reply", "Command", "Key", "Client", "Stages"],
    now.slow_log.map(entry => [age(entry.age_seconds) + " ago", time(entry.duration_seconds), bytes(entry.request_bytes),
      bytes(entry.reply_bytes), entry.command, entry.key, entry.client, entry.stages ?? NONE]),
    "None since the start.");
}

/** @param {Overview} now */
function showProtection({ key_names_hidden }) {
  get("token").closest("section")?.toggleAttribute("hidden", !key_names_hidden);
  for (const id of ["keys", "slow", "events"]) get(id).closest("section")?.toggleAttribute("hidden", key_names_hidden);
}

/** @returns {Record<string, string>} */
function credentials() {
  const token = /** @type {HTMLInputElement} */ (get("token")).value.trim();
  // `fetch` sends each character of a header as one byte.
  const bytes = String.fromCharCode(...new TextEncoder().encode(token));
  return /^[ -~\x80-\xff]+$/.test(bytes) ? { Authorization: `Bearer ${bytes}` } : {};
}

async function look() {
  let interval = INTERVAL;
  if (!isPaused && !document.hidden) {
    try {
      const answer = await fetch("/v1/overview", { headers: credentials(), signal: AbortSignal.timeout(5000) });
      if (!answer.ok) throw new Error(`${answer.status} ${answer.statusText}`);
      /** @type {Overview} */
      const now = await answer.json();
      documents.push(now);
      if (documents.length > DOCUMENTS_MAX) documents.shift();
      for (const show of [showHeader, showActivity, showLoad, showFastPath, showMembers, showRequests, showProtection]) show(now);
      if (!now.health) interval = INTERVAL_CHECKING;
    } catch (error) {
      showVerdict("bad", `The node does not answer: ${error instanceof Error ? error.message : error}. Trying again.`);
    }
  }
  setTimeout(look, interval);
}

get("pause").addEventListener("click", () => {
  isPaused = !isPaused;
  get("pause").textContent = isPaused ? "Go on" : "Pause";
  get("pause").setAttribute("aria-pressed", String(isPaused));
});
addEventListener("resize", () => documents.slice(-1).forEach(showLoad));
look();
