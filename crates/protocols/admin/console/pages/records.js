// The record browser: reads, searches and follows a topic. It only ever holds previews of a bounded number of records.

import { events, get } from "../api.js";
import { ApiError } from "../error.js";
import { bytes, count, exactTime, plain, plural, time } from "../format.js";
import { pageSignal, query, queryChoice, queryNumber, setQuery } from "../route.js";
import { fill, h, patch } from "../ui/dom.js";
import { checkField, choiceField, field, partitionField, placeFields, valuesOf } from "../ui/form.js";
import { badge, button, empty, failure, loading, messageOf, notice, row, rowButton } from "../ui/parts.js";
import { table } from "../ui/table.js";
import { preview, showRecord } from "./record.js";

/** @import { Schemas } from "../api.js" */

/** Records that one step of a read or a search looks for. */
const STEP_RECORDS = 50;
const SHOWN_RECORDS_MAX = 500;
const TAIL_RECORDS_MAX = 100;
const SKIPPED_SHOWN_MAX = 3;
const PREVIEW_BYTES = 256;
const DRAW_PAUSE_MS = 100;
const RETRY_MS = 1000;
const WHERE_EXAMPLE = "value.total > 100 and headers.source = web";
/** The values of the URL that choose records, apart from the partition. */
const NO_FILTER = Object.fromEntries(
  ["search", "where", "field", "regex", "case", "from", "offset", "time_ms"].map((name) => [name, null]),
);

/** One read, search or live tail, as the URL described it when it began. */
class Scan {
  /** @type {Schemas["Record"][]} */
  records = [];
  /** @type {Schemas["SkippedOffsets"][]} */
  skipped = [];
  /** @type {"reading" | "following" | "more" | "cancelled" | "failed" | "done"} */
  state = "reading";
  /** @type {string | undefined} */
  cursor;
  /** @type {string | undefined} */
  followCursor;
  /** @type {string | null | undefined} Why it is held up. */
  waiting;
  /** @type {unknown} */
  error;
  progress = { done: 0, total: 0 };
  found = 0;
  scannedBytes = 0;
  request = new AbortController();
  text = query("search");
  where = query("where");
  isSearch = Boolean(this.text ?? this.where);
  isTail = Boolean(query("tail"));

  /** @param {string} topic @param {() => void} onChange */
  constructor(topic, onChange) {
    this.source = { topic, partition: queryNumber("partition"), preview_bytes: PREVIEW_BYTES };
    this.onChange = onChange;
  }

  /** @param {number} limit @param {AbortSignal} signal */
  nextPage(limit, signal) {
    const place = { offset: queryNumber("offset"), time_ms: queryNumber("time_ms") };
    const from = queryChoice("from", ["earliest", "latest"]) ?? "latest";
    const start = (place.offset ?? place.time_ms) === undefined ? { from } : place;
    const params = { ...this.source, ...start, limit, cursor: this.cursor };
    if (!this.isSearch) return get("/topics/{topic}/records", params, signal);
    const text = this.text && {
      query: this.text,
      field: queryChoice("field", ["key", "value", "headers"]),
      regex: Boolean(query("regex")),
      ignore_case: !query("case"),
    };
    return get("/topics/{topic}/search", { ...params, ...text, where: this.where }, signal);
  }

  /** @param {number} goal records to have found @param {AbortSignal} signal */
  async read(goal, signal) {
    do {
      const page = await this.nextPage(goal - this.found, signal);
      this.records = [...this.records, ...page.items].slice(-SHOWN_RECORDS_MAX);
      this.skipped = [...this.skipped, ...page.skipped].slice(-SKIPPED_SHOWN_MAX);
      this.found += page.items.length;
      this.waiting = null;
      this.progress = page.progress;
      this.scannedBytes += page.scanned_bytes;
      this.cursor = page.next_cursor ?? undefined;
      this.followCursor ??= page.follow_cursor ?? undefined;
      this.onChange();
    } while (this.cursor && this.found < goal);
  }

  /** @param {AbortSignal} signal */
  async follow(signal) {
    this.state = "following";
    for await (const event of events("/topics/{topic}/follow", { ...this.source, cursor: this.followCursor }, signal)) {
      // The stream ends after an error, and the next request reports it if it lasts.
      if (event.name === "error")
        throw new ApiError(/** @type {{ error: string }} */ (event.data).error, 0, "not_done");
      const { items, skipped, waiting } = /** @type {Followed} */ (event.data);
      this.records = [...items.reverse(), ...this.records].slice(0, TAIL_RECORDS_MAX);
      this.skipped = [...this.skipped, ...skipped].slice(-SKIPPED_SHOWN_MAX);
      this.found += items.length;
      this.waiting = waiting;
      this.followCursor = event.id ?? this.followCursor;
      this.onChange();
    }
  }

  /** Begins, or goes on where it stopped. The cursors carry it through an outage, such as a change of leaders. */
  async run() {
    this.request.abort();
    this.request = new AbortController();
    const signal = AbortSignal.any([this.request.signal, pageSignal()]);
    const goal = this.found + STEP_RECORDS;
    this.state = "reading";
    this.onChange();
    while (!signal.aborted) {
      try {
        if (!(this.isTail && this.followCursor)) await this.read(goal, signal);
        if (!this.isTail) return this.stop(this.cursor ? "more" : "done");
        await this.follow(signal);
      } catch (error) {
        if (signal.aborted) return;
        this.error = error;
        if (!(error instanceof ApiError && error.isOutage)) return this.stop("failed");
        this.waiting = `Trying again. ${messageOf(error)}`;
        this.onChange();
      }
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
  }

  /** @param {Scan["state"]} state */
  stop(state) {
    this.request.abort();
    this.state = state;
    this.waiting = null;
    this.onChange();
  }
}

/** @typedef {Pick<Schemas["RecordPage"], "items" | "skipped"> & { waiting: string | null }} Followed */

/** @param {Scan} scan */
function control(scan) {
  if (scan.state === "done") return null;
  if (scan.state === "reading") return button("Cancel", () => scan.stop("cancelled"));
  if (scan.state === "following") return button("Pause", () => scan.stop("cancelled"));
  return button({ more: "Load more", cancelled: "Continue", failed: "Try again" }[scan.state], () => scan.run());
}

/** @param {Scan} scan */
function status(scan) {
  const { done, total } = scan.progress;
  const facts = [
    scan.isSearch ? plural(scan.found, "match", "matches") : plural(scan.found, "record"),
    scan.found > scan.records.length && `the last ${scan.records.length} are shown`,
    scan.isSearch && `searched ${count(done)} of ${plural(total, "offset")} (${bytes(scan.scannedBytes)})`,
  ];
  const text = row(
    scan.state === "following" && (scan.waiting ? badge("Waiting", "warn") : badge("Live", "good")),
    scan.state === "cancelled" && badge(scan.isTail ? "Paused" : "Cancelled"),
    scan.isSearch && h("progress", { value: done, max: total || 1, ariaLabel: "Progress of the search" }),
    facts.filter(Boolean).join(" · "),
  );
  return h("footer", "", text, control(scan));
}

/** @param {Scan} scan */
function results({ records, state, isSearch, where, source }) {
  if (records.length > 0) {
    /** @param {Schemas["Record"]} record */
    const open = ({ partition, offset }) =>
      rowButton(plain(offset), `in partition ${partition}`, () => showRecord(source.topic, partition, offset));
    return table("Records", records, [
      { title: "Offset", kind: "number", cell: open },
      { title: "Partition", kind: "number", cell: (it) => plain(it.partition) },
      { title: "Time", cell: (it) => exactTime(it.timestamp_ms) },
      { title: "Key", cell: (it) => preview(it.key) },
      { title: "Value", kind: "wide", cell: (it) => preview(it.value) },
      { title: "Size", kind: "number", cell: (it) => bytes(it.value?.bytes) },
    ]);
  }
  if (state === "reading") return loading();
  if (state === "following") return empty("Waiting for records", "They appear here when they are committed.");
  if (state !== "done") return null;
  if (where) return empty("No matches", "Check the names of the fields too: a missing field counts as null.");
  return isSearch ? empty("No matches") : empty("No records", "There are no committed records from this start.");
}

/** @param {Scan} scan */
function problems({ state, error, waiting, skipped }) {
  const gaps = skipped.map(
    (it) => `Offsets ${it.start}–${it.end - 1} of partition ${it.partition} were skipped: ${it.why}`,
  );
  const warnings = [waiting, ...gaps].map((text) => text && notice("warn", text));
  return h("div", "", state === "failed" && failure(error), warnings);
}

function filterFields() {
  const timeMs = queryNumber("time_ms");
  const start = {
    place: (query("offset") && "offset") ?? (query("time_ms") && "time") ?? query("from"),
    offset: query("offset"),
    time: timeMs === undefined ? "" : time(timeMs),
  };
  return [
    field("Search for", "search", { type: "search", value: query("search") ?? "" }),
    choiceField("In", "field", { "": "Everything", key: "Keys", value: "Values", headers: "Headers" }, query("field")),
    checkField("Regex", "regex", Boolean(query("regex"))),
    checkField("Match case", "case", Boolean(query("case"))),
    h("div", "line-break"),
    field("Filter by fields", "where", { type: "search", value: query("where") ?? "", placeholder: WHERE_EXAMPLE }),
    partitionField("All", query("partition")),
    placeFields(
      "Start at",
      { latest: "The newest", earliest: "The oldest", offset: "An offset", time: "A time" },
      start,
    ),
  ];
}

/** @param {string} topic */
export function recordBrowser(topic) {
  const output = h("div", "", loading());
  const fields = h("div", "contents", filterFields());
  const form = h("form", "toolbar", fields, h("button", "primary", "Show"), button("Live tail", startTail));
  let timer = 0;
  let scan = new Scan(topic, draw);

  function draw() {
    if (timer) return;
    timer = setTimeout(() => {
      timer = 0;
      // The status is repeated below a long list, where the reader is when it needs more.
      const isLong = !scan.isTail && scan.records.length >= STEP_RECORDS;
      patch(output, status(scan), problems(scan), results(scan), isLong && status(scan));
    }, DRAW_PAUSE_MS);
  }

  function restart() {
    scan.stop("cancelled");
    scan = new Scan(topic, draw);
    scan.run();
  }

  function startTail() {
    setQuery({ ...NO_FILTER, partition: valuesOf(form).partition, tail: "on" });
    fill(fields, filterFields());
    restart();
  }

  form.onsubmit = (event) => {
    event.preventDefault();
    const { place, time, ...values } = valuesOf(form);
    const from = place === "earliest" ? place : null;
    setQuery({ ...NO_FILTER, ...values, from, time_ms: time && Date.parse(time), tail: null });
    restart();
  };
  // Shows a record that the user has just appended, but does not repeat a search.
  addEventListener("refresh", () => scan.isTail || scan.isSearch || restart(), { signal: pageSignal() });
  scan.run();
  const linked = query("record")?.match(/^(\d+)-(\d+)$/);
  if (linked) showRecord(topic, Number(linked[1]), Number(linked[2]));
  return h("section", "card", form, output);
}
