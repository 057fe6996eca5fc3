import { createStore } from "./store";

const KEY = "kubemq.theme";
const prefersDark = matchMedia("(prefers-color-scheme: dark)");

type Theme = "light" | "dark";

const systemTheme = (): Theme => (prefersDark.matches ? "dark" : "light");

export const theme = createStore(systemTheme());

export function applyTheme() {
  const saved = localStorage.getItem(KEY);
  const chosen = saved === "light" || saved === "dark" ? saved : systemTheme();
  document.documentElement.dataset.theme = chosen;
  theme.set(chosen);
}

/** Switches to the other theme. Switching to the system's theme follows the system again. */
export function toggleTheme() {
  const other = theme.get() === "dark" ? "light" : "dark";
  if (other === systemTheme()) localStorage.removeItem(KEY);
  else localStorage.setItem(KEY, other);
  applyTheme();
}

prefersDark.addEventListener("change", applyTheme);
