// Creates and updates elements. A string only ever becomes a text node, never markup.

/** @typedef {Node | string | false | null | undefined} Leaf */
/** @typedef {Leaf | (Leaf | Leaf[])[]} Child */

/** The event handlers that `patch` carries over. */
const HANDLERS = /** @type {const} */ (["onclick", "onpointermove", "onpointerleave"]);

/** @param {Child[]} children @returns {(Node | string)[]} */
function present(children) {
  return children.flat(2).filter((child) => child !== false && child !== null && child !== undefined);
}

/**
 * An HTML element.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {string | Partial<HTMLElementTagNameMap[Tag]>} [properties] a string is the class
 * @param {Child[]} children
 */
export function h(tag, properties, ...children) {
  const element = document.createElement(tag);
  element.append(...present(children));
  if (typeof properties === "object") Object.assign(element, properties);
  else if (properties) element.className = properties;
  return element;
}

/**
 * An SVG element.
 * @template {keyof SVGElementTagNameMap} Tag
 * @param {Tag} tag @param {Record<string, string | number>} attributes @param {Child[]} children
 */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.append(...present(children));
  return element;
}

/**
 * Replaces the children of an element.
 * @param {Element} parent @param {Child[]} children
 */
export function fill(parent, ...children) {
  parent.replaceChildren(...present(children));
}

/**
 * Like `fill`, but changes only what differs, so that focus, selection and scroll positions survive a refresh. The new
 * elements may be discarded: their handlers must use `event.currentTarget`.
 * @param {Element} parent @param {Child[]} children
 */
export function patch(parent, ...children) {
  patchChildren(parent, h("div", "", ...children));
}

/** @param {Element} shown @param {Element} wanted */
function patchChildren(shown, wanted) {
  const before = [...shown.childNodes];
  const after = [...wanted.childNodes];
  for (const [index, node] of after.entries()) {
    const old = before[index];
    if (!old) shown.append(node);
    else if (old.nodeName !== node.nodeName) old.replaceWith(node);
    else if (old instanceof Element && node instanceof Element) patchElement(old, node);
    else if (old.nodeValue !== node.nodeValue) old.nodeValue = node.nodeValue;
  }
  for (const node of before.slice(after.length)) node.remove();
}

/** @param {Element} shown @param {Element} wanted */
function patchElement(shown, wanted) {
  for (const name of shown.getAttributeNames()) {
    // The user decides whether details are open.
    if (name !== "open" && !wanted.hasAttribute(name)) shown.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (shown.getAttribute(name) !== value) shown.setAttribute(name, value);
  }
  for (const name of HANDLERS) Reflect.set(shown, name, Reflect.get(wanted, name));
  patchChildren(shown, wanted);
}
