// Builds and updates elements.
//
// A string always becomes a text node or an attribute value. Nothing here or elsewhere parses
// HTML, and the content security policy makes the browser refuse any attempt to.

/**
 * @typedef {Node | string | number | false | undefined | null} Leaf
 * @typedef {Leaf | (Leaf | (Leaf | Leaf[])[])[]} Child
 * @typedef {Record<string, string | number | boolean | undefined | ((event: Event) => void)>}
 *   Attributes
 */

/** @param {Child[]} children @returns {Node[]} */
function nodes(children) {
  return children.flat(3).flatMap((child) => {
    if (child instanceof Node) return [child];
    return child === 0 || child ? [new Text(String(child))] : [];
  });
}

/**
 * @template {Element} E
 * @param {E} element @param {Attributes | string} attributes @param {Child[]} children
 */
function build(element, attributes, children) {
  const named = typeof attributes === "string" ? { class: attributes || undefined } : attributes;
  for (const [name, value] of Object.entries(named)) {
    if (typeof value === "function") Object.assign(element, { [name]: value });
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value !== undefined) element.setAttribute(name, String(value));
  }
  element.append(...nodes(children));
  return element;
}

/**
 * An HTML element. A string in place of the attributes is its class.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag @param {Attributes | string} [attributes] @param {...Child} children
 */
export function h(tag, attributes = {}, ...children) {
  return build(document.createElement(tag), attributes, children);
}

/**
 * @param {keyof SVGElementTagNameMap} tag @param {Attributes} attributes @param {...Child} children
 */
export function svg(tag, attributes, ...children) {
  return build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * Replaces the content of an element.
 * @param {Element} parent @param {...Child} children
 */
export function fill(parent, ...children) {
  parent.replaceChildren(...nodes(children));
}

/**
 * Like `fill`, but changes the existing elements where it can, so that polling disturbs neither
 * focus, selection nor a click in progress. Elements with different `data-key`s are never merged.
 * The new elements may be discarded: keep no reference to them, and use no handler but `onclick`.
 * @param {Element} parent @param {...Child} children
 */
export function patch(parent, ...children) {
  const [old, wanted] = [[...parent.childNodes], nodes(children)];
  wanted.forEach((node, at) => {
    if (at >= old.length) parent.append(node);
    else if (!merge(old[at], node)) old[at].replaceWith(node);
  });
  for (const surplus of old.slice(wanted.length)) surplus.remove();
}

/**
 * Makes `old` equal to `node`, if they are of one kind.
 * @param {Node} old @param {Node} node
 */
function merge(old, node) {
  if (old.nodeName !== node.nodeName) return false;
  if (!(old instanceof Element && node instanceof Element)) {
    if (old.nodeValue !== node.nodeValue) old.nodeValue = node.nodeValue;
    return true;
  }
  if (old.getAttribute("data-key") !== node.getAttribute("data-key")) return false;
  for (const name of old.getAttributeNames()) {
    // A button stays busy until its action ends.
    const isBusy = old.ariaBusy && ["aria-busy", "aria-disabled"].includes(name);
    if (!node.hasAttribute(name) && !isBusy) old.removeAttribute(name);
  }
  for (const { name, value } of node.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  if (old instanceof HTMLElement && node instanceof HTMLElement) old.onclick = node.onclick;
  patch(old, [...node.childNodes]);
  return true;
}

/**
 * The browser itself follows `autofocus` only while the document loads.
 * @param {Element} parent
 */
export function autofocus(parent) {
  const marked = parent.querySelector("[autofocus]");
  if (marked instanceof HTMLElement) marked.focus();
}
