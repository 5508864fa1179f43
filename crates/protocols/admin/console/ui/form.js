// The fields of forms, and how their values are read.

import { ApiError } from "../error.js";
import { fill, h } from "./dom.js";

/** @typedef {Record<string, string>} Values the values of a form by their names */

/** @param {string} label @param {HTMLElement} control */
function labelled(label, control) {
  control.ariaLabel = label;
  return h("label", "field", h("span", "", label), control);
}

/** @param {string} label @param {string} name @param {Partial<HTMLInputElement>} [properties] */
export function field(label, name, properties) {
  return labelled(label, h("input", { name, autocomplete: "off", spellcheck: false, ...properties }));
}

/**
 * A whole number. The browser refuses one that would be rounded.
 * @param {string} label @param {string} name @param {Partial<HTMLInputElement>} [properties]
 */
export function numberField(label, name, properties) {
  return field(label, name, { type: "number", min: "0", max: String(Number.MAX_SAFE_INTEGER), ...properties });
}

/** @param {string} label @param {string} name @param {Partial<HTMLTextAreaElement>} [properties] */
export function textField(label, name, properties) {
  return labelled(label, h("textarea", { name, rows: 3, spellcheck: false, ...properties }));
}

/** @param {string} label @param {string} name @param {Record<string, string>} choices @param {string} [chosen] */
export function choiceField(label, name, choices, chosen) {
  const options = Object.entries(choices).map(([value, text]) =>
    h("option", { value, selected: value === chosen }, text),
  );
  return labelled(label, h("select", { name }, options));
}

/** @param {string} label @param {string} name */
export function checkField(label, name, checked = false) {
  return h("label", "check", h("input", { type: "checkbox", name, checked }), label);
}

/**
 * A choice, followed by the field that belongs to the chosen value.
 * @param {HTMLLabelElement} choice @param {Record<string, HTMLElement>} fields
 */
export function withFields(choice, fields) {
  const slot = h("div", "contents");
  const show = () => fill(slot, fields[choice.querySelector("select")?.value ?? ""]);
  choice.oninput = show;
  show();
  return h("div", "contents", choice, slot);
}

/** @param {HTMLFormElement} form @returns {Values} */
export function valuesOf(form) {
  return Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, String(value)]));
}

/** @param {string | undefined} value */
export function optionalNumber(value) {
  return value ? Number(value) : undefined;
}

/** @param {string} text */
export function lines(text) {
  return text
    .split("\n")
    .map((line) => line.trim())
    .filter(Boolean);
}

/**
 * Splits lines of the form `name=value`.
 * @param {string} text
 */
export function pairs(text) {
  return lines(text).map((line) => {
    const [name, value] = line.split(/=(.*)/s);
    if (value === undefined) throw new ApiError(`"${line}" has no value. Write name=value.`, 0, "not_done");
    return [name, value];
  });
}

/**
 * Fields for a place in a topic: `place` is one of the choices, and `offset` or `time` goes with it.
 * @param {string} label @param {Record<string, string>} choices @param {Partial<Values>} values
 */
export function placeFields(label, choices, { place, offset = "", time = "" } = {}) {
  return withFields(choiceField(label, "place", choices, place), {
    offset: numberField("Offset", "offset", { required: true, value: offset }),
    time: field("Local time", "time", { type: "datetime-local", step: "1", required: true, value: time }),
  });
}

/**
 * The offset or time of `placeFields` for the API; nothing if another place is chosen.
 * @param {Values} values
 */
export function exactPlace({ place, offset, time }) {
  if (place === "offset") return { offset: Number(offset) };
  return place === "time" ? { time_ms: Date.parse(time) } : undefined;
}

/**
 * The place of `placeFields` for a command.
 * @param {Values} values
 */
export function placeWord({ place, offset, time }) {
  if (place === "offset") return offset || "OFFSET";
  return place === "time" ? `@${new Date(time).toJSON() ?? "TIME"}` : place;
}

export function partitionField(placeholder = "All", value = "") {
  return numberField("Partition", "partition", { placeholder, value });
}
