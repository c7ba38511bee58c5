// This module shows the commands and tables of a model or a class.

function cell(text, className) {
  const node = document.createElement("td");
  node.textContent = text;
  if (className) node.className = className;
  return node;
}

function showRows(id, items, numbersOf) {
  document.getElementById(id).hidden = !items.length;
  document.querySelector(`#${id} tbody`).replaceChildren(...items.map((item) => {
    const row = document.createElement("tr");
    row.append(cell(item.kind ? `${item.name} (shards of kind ${item.kind})` : item.name), ...numbersOf(item).map((text) => cell(text, "number")));
    return row;
  }));
}

// showApplication lists the most often refused command first. format has the page's functions for numbers.
export function showApplication(usage, format) {
  const commands = usage.commands.toSorted((a, b) => b.refused - a.refused || b.executed - a.executed);
  showRows("commands", commands, (c) => {
    const calls = c.executed + c.refused;
    return [format.number(c.executed), format.number(c.refused), calls ? format.duration(c.nanos / calls / 1e9) : ""];
  });
  showRows("tables", usage.tables, (t) => [format.number(t.rows), format.bytes(t.bytes)]);
}
