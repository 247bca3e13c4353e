// Keyboard shortcuts. The help dialog lists them.

function moveToRow(step) {
  const rows = [...document.querySelectorAll("main tbody tr, main .versions li, main .finding")];
  const targets = rows.map((row) => row.querySelector("summary, a")).filter(Boolean);
  const at = targets.indexOf(document.activeElement);
  targets[Math.max(0, Math.min(targets.length - 1, at + step))]?.focus();
}

const click = (selector) => document.querySelector(selector)?.click();

const actions = new Map([
  ["/", () => document.querySelector("input[type=search]")?.focus()],
  ["j", () => moveToRow(1)],
  ["k", () => moveToRow(-1)],
  ["u", () => click(".crumbs a:last-of-type")],
  ["p", () => click("#pause")],
  ["t", () => click("#theme")],
  ["?", () => click("#shortcuts")],
]);

export function listenForShortcuts() {
  let afterG = false;
  document.addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    if (event.target.matches("input, textarea")) {
      if (event.key === "Escape") event.target.blur();
      return;
    }
    const action = afterG ? () => click(`[data-shortcut="${CSS.escape(event.key)}"]`) : actions.get(event.key);
    afterG = !afterG && event.key === "g";
    if (action && event.key.length === 1) {
      event.preventDefault();
      action();
    }
  });
}
