// Tables that change in place, so that text that the user has selected stays selected.

export function text(element, value) {
  if (element.textContent !== value) element.textContent = value;
}

// `rows` are lists of cells: a text, or {text, note, title, className, href, onClick}. A note is shown faintly after the
// text. `none` is shown if there are no rows.
export function fill(table, rows, none = "") {
  const heads = [...table.tHead.rows[0].cells];
  const body = table.tBodies[0];
  const wanted = rows.length || !none ? rows : [[{ text: none, className: "none", colSpan: heads.length }]];
  while (body.rows.length > wanted.length) body.deleteRow(-1);
  wanted.forEach((cells, place) => {
    const row = body.rows[place] ?? body.insertRow();
    while (row.cells.length > cells.length) row.deleteCell(-1);
    cells.forEach((cell, column) => fillCell(row.cells[column] ?? row.insertCell(), cell, heads[column]));
  });
  heads.forEach((head, column) => {
    if (!head.classList.contains("number")) return;
    const letters = [...body.rows].map((row) => row.cells[column]?.textContent.length ?? 0);
    head.style.setProperty("--letters", Math.max(0, ...letters));
  });
}

function fillCell(cell, value, head) {
  const { text: shown, note, title = "", className = "", href, onClick, colSpan = 1 } = typeof value === "object" ? value : { text: value };
  const name = `${head.className} ${className}`.trim();
  if (cell.className !== name) cell.className = name;
  if (cell.title !== title) cell.title = title;
  cell.colSpan = colSpan;
  cell.dataset.label = colSpan > 1 ? "" : head.textContent;
  if (note) {
    let small = cell.querySelector("small");
    if (!small) cell.replaceChildren("", (small = document.createElement("small")));
    if (cell.firstChild.data !== `${shown} `) cell.firstChild.data = `${shown} `;
    text(small, note);
    return;
  }
  if (onClick) {
    let button = cell.querySelector("button");
    if (!button) cell.replaceChildren((button = document.createElement("button")));
    button.onclick = onClick;
    text(button, shown);
    return;
  }
  if (!href) {
    cell.querySelector("button")?.remove();
    text(cell, String(shown));
    return;
  }
  let link = cell.querySelector("a");
  if (!link) cell.replaceChildren((link = document.createElement("a")));
  if (link.href !== href) link.href = href;
  text(link, shown);
}
