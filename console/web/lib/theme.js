// The light or dark theme. It follows the system until the user chooses the other one.

import { Store } from './store.js';

const KEY = 'holdfast-theme';
const prefersDark = matchMedia('(prefers-color-scheme: dark)');
const system = () => (prefersDark.matches ? 'dark' : 'light');

export const theme = new Store('');

function apply() {
  const chosen = localStorage.getItem(KEY) ?? system();
  document.documentElement.dataset.theme = chosen;
  theme.set(chosen);
}

export function toggleTheme() {
  const other = theme.value === 'dark' ? 'light' : 'dark';
  if (other === system()) localStorage.removeItem(KEY);
  else localStorage.setItem(KEY, other);
  apply();
}

prefersDark.addEventListener('change', apply);
apply();
