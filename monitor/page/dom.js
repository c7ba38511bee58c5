// This module builds and updates the document. Strings from the cluster are always inserted as text, never as HTML, because
// a member's address could contain a script.

export const byId = (id) => document.getElementById(id);

export const whole = (n) => n.toLocaleString("en");

export const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);

// element returns a new element. content is a text, a node, or a list of them.
export function element(name, content = [], className = "") {
  const node = document.createElement(name);
  node.append(...[content].flat().filter((part) => part !== ""));
  if (className) node.className = className;
  return node;
}

// keyed gives a node an identity in its list, so that show finds it again after other nodes were added or removed.
export function keyed(key, node) {
  node.dataset.key = key;
  return node;
}

// row returns a row for the table body with the given id. On a phone, each cell shows the heading of its column.
export function row(body, key, cells) {
  const headings = byId(body).closest("table").tHead.rows[0].cells;
  cells.forEach((cell, i) => { cell.dataset.label = headings[i].textContent; });
  return keyed(key, element("tr", cells));
}

// show makes content the children of parent. It changes only what differs, so the focus, the selection and an open tooltip stay,
// and a screen reader repeats nothing.
export function show(parent, content) {
  const wanted = [...element("div", content).childNodes];
  const identity = (node) => `${node.nodeName} ${node.dataset?.key ?? ""}`;
  const unused = new Map([...parent.childNodes].map((node) => [identity(node), []]));
  for (const node of parent.childNodes) unused.get(identity(node)).push(node);
  const kept = wanted.map((node) => unused.get(identity(node))?.shift());
  for (const node of [...unused.values()].flat()) node.remove();
  let next = parent.firstChild;
  wanted.forEach((node, i) => {
    if (kept[i]) update(kept[i], node);
    if (kept[i] === next) next = next.nextSibling;
    else parent.insertBefore(kept[i] ?? node, next);
  });
}

function update(old, node) {
  if (old.isEqualNode(node)) return;
  if (old.nodeType === Node.TEXT_NODE) {
    old.data = node.data;
    return;
  }
  for (const name of old.getAttributeNames()) if (!node.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of node.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  show(old, [...node.childNodes]);
}
