// This module shows the commands and tables of a model or a class.
import { byId, element, row, show, whole } from "./dom.js";

function showRows(id, items, numbersOf) {
  byId(id).hidden = !items.length;
  show(byId(`${id}-rows`), items.map((item) => {
    const name = item.kind ? `${item.name} (shards of kind ${item.kind})` : item.name;
    return row(`${id}-rows`, name, [element("td", name), ...numbersOf(item).map((text) => element("td", text, "number"))]);
  }));
}

// showApplication keeps the server's order, by name, so that no row moves under the reader. format has the page's functions for numbers.
export function showApplication(usage, format) {
  showRows("commands", usage.commands, (c) => {
    const calls = c.executed + c.refused;
    return [whole(c.executed), whole(c.refused), calls ? format.duration(c.nanos / calls / 1e9) : ""];
  });
  showRows("tables", usage.tables, (t) => [whole(t.rows), format.bytes(t.bytes)]);
}
