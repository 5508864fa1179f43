// Numbers, sizes, times, JSON and commands as text for people.

/** Stands for a value that is absent or unknown. */
export const NONE = "–";

const WHOLE = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const SHORT = new Intl.NumberFormat("en-US", { notation: "compact", maximumFractionDigits: 1 });
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
export const MINUTE_MS = 60_000;
/** @type {[string, number][]} */
const TIME_UNITS = [
  ["d", 24 * 60 * MINUTE_MS],
  ["h", 60 * MINUTE_MS],
  ["min", MINUTE_MS],
  ["s", 1000],
];
/** Deeper JSON is not indented further, because its size would grow with the square of the depth. */
const INDENT_DEPTH_MAX = 20;

/** @typedef {number | null | undefined} Figure */

/** @param {Figure} value */
export function count(value) {
  return value == null ? NONE : WHOLE.format(value);
}

/**
 * An offset or an id, without separators so that it can be pasted.
 * @param {Figure | string} value
 */
export function plain(value) {
  return String(value ?? "") || NONE;
}

/** @param {number} value @param {string} noun */
export function plural(value, noun, nouns = `${noun}s`) {
  return `${count(value)} ${value === 1 ? noun : nouns}`;
}

/** @param {Figure} value */
export function rate(value) {
  return value == null ? NONE : `${SHORT.format(value)}/s`;
}

/** @param {Figure} value */
export function bytes(value) {
  if (value == null) return NONE;
  const power = Math.max(
    0,
    BYTE_UNITS.findLastIndex((_, index) => value >= 1024 ** index),
  );
  const scaled = value / 1024 ** power;
  return `${Number(scaled.toFixed(power > 0 && scaled < 100 ? 1 : 0))} ${BYTE_UNITS[power]}`;
}

/** @param {Figure} value */
export function byteRate(value) {
  return value == null ? NONE : `${bytes(value)}/s`;
}

/** @param {Figure} ms */
export function duration(ms) {
  if (ms == null) return NONE;
  const unit = TIME_UNITS.find(([, size]) => ms >= 2 * size);
  return unit ? `${count(Math.floor(ms / unit[1]))} ${unit[0]}` : `${Math.max(0, Math.round(ms / 100) / 10)} s`;
}

/**
 * Local time such as `2026-01-31 14:05:09.123`. Clients can send any timestamp: one that is no date stays a number.
 * @param {Figure} ms
 */
export function exactTime(ms) {
  if (ms == null || ms < 0) return NONE;
  const local = new Date(ms - new Date(ms).getTimezoneOffset() * MINUTE_MS);
  return Number.isNaN(local.getTime()) ? String(ms) : local.toISOString().replace("T", " ").replace("Z", "");
}

/** @param {Figure} ms */
export function time(ms) {
  return exactTime(ms).split(".")[0];
}

/** @param {number} ms */
export function clock(ms) {
  return time(ms).split(" ")[1];
}

/**
 * A message or a name of the API, with a capital first letter.
 * @param {string} text
 */
export function capital(text) {
  return text.replace(/^[a-z](?=[a-z]*( |$))/, (letter) => letter.toUpperCase());
}

/** @param {string} name such as `share_group` */
export function words(name) {
  return name.replaceAll("_", " ");
}

/**
 * The tokens of a JSON text with indentation between them, or null if it is not JSON. The tokens are taken from the text,
 * so numbers, escapes and duplicate keys stay as they were written.
 * @param {string} text
 */
export function indentedJson(text) {
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let depth = 0;
  /** @param {number} change */
  const newLine = (change) => {
    depth += change;
    return `\n${"  ".repeat(Math.min(depth, INDENT_DEPTH_MAX))}`;
  };
  return [...text.matchAll(/"(?:[^"\\]|\\.)*"|\{\}|\[\]|[{}[\],:]|[^\s{}[\],:]+/g)].flatMap(([token]) => {
    if (token === "{" || token === "[") return [token, newLine(1)];
    if (token === "}" || token === "]") return [newLine(-1), token];
    if (token === ",") return [token, newLine(0)];
    return token === ":" ? [": "] : [token];
  });
}

/**
 * A word that is safe to paste into a shell.
 * @param {string} word
 */
export function quote(word) {
  return /^[\w.,:=/@+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

/**
 * A command line of `thetis`. Flags that are empty or false are left out, and those with a list are repeated.
 * @param {string} verb
 * @param {(string | number)[]} names
 * @param {Record<string, string | string[] | number | boolean | null | undefined>} flags
 */
export function command(verb, names = [], flags = {}) {
  const options = Object.entries(flags).flatMap(([flag, values]) =>
    [values ?? []].flat().flatMap((value) => {
      if (value === false || value === "") return [];
      if (value === true) return `--${flag}`;
      return `--${flag}${String(value).startsWith("-") ? "=" : " "}${quote(String(value))}`;
    }),
  );
  const quoted = names.map((name) => quote(String(name)));
  const looksLikeFlag = names.some((name) => String(name).startsWith("-"));
  return ["thetis", verb, ...(looksLikeFlag ? [...options, "--", ...quoted] : [...quoted, ...options])].join(" ");
}
