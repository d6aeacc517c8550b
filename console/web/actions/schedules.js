// The actions on the schedules of snapshots, backups and restore drills.

import { command } from '../lib/command.js';
import { spanArgument } from '../lib/format.js';

/** @typedef {import('../components/action.js').Action} Action */
/** @typedef {import('../components/action.js').Field} Field */
/** @typedef {import('../components/action.js').Values} Values */
/** @typedef {Api.ScheduleDetail & { action: string }} Schedule */

/** Each action's name, its command, and the flag that names its target. @type {Record<string, string[]>} */
export const SCHEDULED = {
  snapshot: ['Snapshot', 'snapshot schedule', 'to'],
  backup: ['Backup', 'backup schedule', 'to'],
  drill: ['Restore drill', 'backup drill schedule', 'from'],
};
export const RETENTIONS = /** @type {const} */ ([
  ['keep', 'newest'], ['keep_daily', 'daily'], ['keep_weekly', 'weekly'], ['keep_monthly', 'monthly'],
]);

/** The labels that a schedule selects, or else its volume. @param {Schedule} schedule */
export const scopeOf = ({ selector = {}, volume = '' }) =>
  Object.entries(selector).map((pair) => pair.join('=')).join() || volume;

/** Whether the field "Runs" stands for `--cron` or for `--every`. @param {string} runs */
const isCron = (runs) => /[*@]|^\s*(\d[\d,/-]*\s+){2}/.test(runs);
/** @param {string} runs */
const typedInterval = (runs) => (isCron(runs) ? {} : { duration: runs });

/** @param {Api.BackupTargetStatus[]} targets @param {Schedule} [old] @returns {Field[]} */
function settings(targets, old) {
  const actionOf = (/** @type {Values} */ values) => old?.action ?? values.action;
  return [
    {
      name: 'target', label: 'Target', options: targets.map(({ name }) => [name, name]), value: old?.target ?? undefined,
      when: (values) => actionOf(values) !== 'snapshot',
    },
    {
      name: 'runs', label: 'Runs', value: old?.cron ?? spanArgument(old?.interval_s ?? 86_400),
      hint: 'An interval such as 15m, 6h or 1d, or a cron expression such as 30 2 * * MON-FRI.',
    },
    { name: 'zone', label: 'Time zone', optional: true, value: old?.time_zone ?? '', hint: 'Such as Europe/Berlin. The default is UTC.' },
    ...RETENTIONS.map(([name, period]) => /** @type {Field} */ ({
      name, label: `Keep ${period}`, type: 'number', optional: true,
      value: `${(old ? old[name] : name === 'keep' && 7) || ''}`, when: (values) => actionOf(values) !== 'drill',
    })),
  ];
}

/** @param {Values} values @param {Api.ParsedValues} parsed */
function plan({ action, scope, name, target, runs, zone, ...values }, { volume, selector, duration_s }) {
  const [, words, targetFlag] = SCHEDULED[action];
  const kept = RETENTIONS.map(([name]) => name).filter((name) => values[name]);
  return {
    command: command(`${words} set`, [scope || 'VOLUME', name || 'NAME'], {
      [targetFlag]: target, [isCron(runs) ? 'cron' : 'every']: runs.trim(), 'time-zone': zone,
      ...Object.fromEntries(kept.map((name) => [name.replace('_', '-'), values[name]])),
    }),
    request: {
      path: { action },
      body: {
        name, volume, selector, target: target || undefined, time_zone: zone || undefined,
        ...(isCron(runs) ? { cron: runs } : { interval_s: duration_s }),
        ...Object.fromEntries(kept.map((name) => [name, Number(values[name])])),
      },
    },
    done: `Saved the schedule ${name} of ${scope}.`,
  };
}

const ABOUT_RETENTION = 'A schedule deletes those of its snapshots or backups that no rule keeps.';

/** @param {Api.BackupTargetStatus[] | undefined} targets @param {string} [volume] @returns {Action} */
export const addSchedule = (targets, volume) => ({
  verb: 'Add schedule',
  icon: 'plus',
  title: 'Add a schedule',
  about: `It replaces an earlier schedule of the same name. ${ABOUT_RETENTION}`,
  operation: 'POST /v1/schedules/{action}',
  isLoading: !targets,
  fields: [
    {
      name: 'action', label: 'Action', hint: targets?.length ? undefined : 'Backups and drills need a backup target.',
      options: Object.entries(SCHEDULED).slice(0, targets?.length ? undefined : 1).map(([action, [text]]) => [action, text]),
    },
    { name: 'scope', label: 'Volume or labels', value: volume, hint: 'Labels such as tier=gold select volumes now and later.' },
    { name: 'name', label: 'Name', type: 'name' },
    ...settings(targets ?? []),
  ],
  typed: ({ scope, runs }) => ({ scope, ...typedInterval(runs) }),
  plan,
});

/** @param {Schedule} schedule */
const titleOf = (schedule) => `the ${schedule.action} schedule ${schedule.name} of ${scopeOf(schedule)}`;
/** @param {Schedule} schedule */
const sharedWarning = ({ selector }) => Boolean(selector) && 'The change applies to every volume with these labels.';

/** @param {Api.BackupTargetStatus[] | undefined} targets @param {Schedule} old @returns {Action} */
export const editSchedule = (targets, old) => ({
  verb: 'Edit',
  submit: 'Save',
  title: `Edit ${titleOf(old)}`,
  about: ABOUT_RETENTION,
  warning: sharedWarning(old),
  operation: 'POST /v1/schedules/{action}',
  isLoading: !targets,
  fields: settings(targets ?? [], old),
  typed: ({ runs }) => typedInterval(runs),
  plan: (values, { duration_s }) => plan(
    { ...values, action: old.action, scope: scopeOf(old), name: old.name ?? '' },
    old.selector ? { selector: old.selector, duration_s } : { volume: old.volume, duration_s },
  ),
});

/** @param {Schedule} schedule @returns {Action} */
export function removeSchedule(schedule) {
  const { action, name = '', selector, volume } = schedule;
  return {
    verb: 'Remove',
    title: `Remove ${titleOf(schedule)}`,
    about: 'Its snapshots or backups stay, and no longer expire.',
    warning: sharedWarning(schedule),
    operation: 'DELETE /v1/schedules/{action}/{schedule}',
    confirm: name,
    plan: () => ({
      command: command(`${SCHEDULED[action][1]} remove`, [scopeOf(schedule), name]),
      request: { path: { action, schedule: name }, query: { volume: selector ? undefined : volume } },
      done: `Removed ${titleOf(schedule)}.`,
    }),
  };
}
