// Refreshes a live page in place. Nodes are patched instead of replaced, so focus, scrolling and typed text stay.

const INTERVAL_MS = 2000;
const LOADING_INTERVAL_MS = 400;

export const isPaused = () => document.documentElement.hasAttribute("data-paused");

export function setOffline(offline) {
  document.getElementById("offline").hidden = !offline;
}

export async function fetchPage(url) {
  const response = await fetch(url);
  return new DOMParser().parseFromString(await response.text(), "text/html");
}

function patch(old, fresh) {
  if (old.nodeName !== fresh.nodeName || old.dataset?.key !== fresh.dataset?.key) return old.replaceWith(fresh);
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  patchChildren(old, fresh);
}

function patchChildren(old, fresh) {
  const [before, after] = [[...old.childNodes], [...fresh.childNodes]];
  after.forEach((child, at) => (at < before.length ? patch(before[at], child) : old.append(child)));
  before.slice(after.length).forEach((child) => child.remove());
}

async function refresh(main) {
  try {
    const page = await fetchPage(location.href);
    // A page without the frame comes from another run of the console, which does not know this session.
    setOffline(!page.getElementById("main"));
    if (!page.getElementById("main") || isPaused()) return;
    // Rows must not change places under a pointer that is about to select one.
    const held = main.querySelector(".sortable tbody:has(a:hover)");
    if (!held) patchChildren(main, page.getElementById("main"));
    patch(document.getElementById("health"), page.getElementById("health"));
  } catch {
    setOffline(true);
  }
}

export async function keepFresh() {
  const main = document.querySelector("main[data-live]");
  while (main) {
    const delay = main.querySelector(".loading, .state.neutral") ? LOADING_INTERVAL_MS : INTERVAL_MS;
    await new Promise((resolve) => setTimeout(resolve, delay));
    if (!document.hidden && !isPaused() && getSelection().type !== "Range") await refresh(main);
  }
}
