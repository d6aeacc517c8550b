// Keeps the keyboard focus in place when its control is removed or disabled. That often happens some
// time after an action, when the next response arrives.

/** The control that last had the focus, and its ancestors at that time. @type {Element[]} */
let trail = [];
/** That control's position among its siblings. */
let position = 0;

/** The focus returns from a dialog or a toast to where it was before. @param {Event} event */
const isTransient = ({ target }) => target instanceof Element && target.closest('dialog, .toasts') !== null;

/** The control itself, the button that took its place, or the nearest heading. */
function successor() {
  const [control, parent] = trail;
  const section = trail.find((it) => it.isConnected && it.matches('section'));
  const siblings = parent.matches('.buttons, .pager') ? [parent.children[position], ...parent.children] : [];
  const candidates = [control, ...siblings, section?.querySelector('h2'), document.querySelector('h1')];
  return candidates.find((it) => it?.isConnected && it.matches(':enabled, a, summary, [tabindex]'));
}

export function keepFocus() {
  addEventListener('focusin', (event) => {
    if (isTransient(event)) return;
    trail = event.composedPath().filter((it) => it instanceof Element);
    position = [...(trail[1]?.children ?? [])].indexOf(trail[0]);
  });
  // A click beside the controls gives the focus up on purpose.
  addEventListener('pointerdown', (event) => {
    if (!isTransient(event) && !event.composedPath().includes(trail[0])) trail = [];
  });
  new MutationObserver(() => {
    const isLost = document.hasFocus() && document.activeElement?.matches('body, :disabled');
    const next = isLost && trail.length > 1 && !document.querySelector('dialog[open]') && successor();
    if (next instanceof HTMLElement) next.focus({ preventScroll: true });
  }).observe(document.body, { subtree: true, childList: true, attributeFilter: ['disabled'] });
}
