// The answers of the API, as far as the page reads them. `/openapi.json` has the full description.

/**
 * @typedef {object} Status
 * @property {string} name
 * @property {string} mesh_name
 * @property {string} view
 * @property {string} view_why
 * @property {number} suspect
 * @property {{node: string, name: string, voters: string[], voters_up: number} | null} master
 * @property {boolean | null} survives
 * @property {string} survives_why
 * @property {Member[]} nodes
 * @property {Instance[]} workloads
 * @property {Problem[]} [problems]
 * @property {Problem[]} [notices]
 * @property {Record<string, string[]>} [not_copied]
 * @property {Record<string, {board: string, node: string}>} [followers]
 * @property {Record<string, {path: string}>} [paths]
 */

/**
 * @typedef {object} Member
 * @property {string} node
 * @property {string} name
 * @property {boolean} me
 * @property {string} state
 * @property {string} class
 * @property {string} version
 * @property {number | null} rtt_us
 * @property {string[]} addresses
 * @property {string} why
 * @property {{phase: string, failed: boolean, why: string} | null} [power]
 */

/**
 * @typedef {object} Instance
 * @property {string} instance
 * @property {number} ordinal
 * @property {string} state
 * @property {string} active
 * @property {string | null} standby
 * @property {string | null} fill
 * @property {string[]} [boards]
 * @property {number} epoch
 * @property {boolean} ready
 * @property {boolean} unable
 * @property {string} [fsync]
 * @property {boolean} failing
 * @property {string} why
 * @property {string} about
 * @property {string[]} endpoints
 * @property {string[]} [published]
 * @property {string[]} [bound]
 * @property {string[]} [addresses]
 * @property {{node: string, at: number, took_ms: number, fault: string}} [drill]
 * @property {"on-trial" | {reverted: string}} [update]
 * @property {Job} [job]
 * @property {Scaling} [scaling]
 */

/**
 * @typedef {object} Scaling
 * @property {string} policy
 * @property {boolean} is_chosen
 * @property {number} min
 * @property {number} max
 * @property {number | null} wanted
 * @property {string | null} retiring
 * @property {string | null} gap
 * @property {string | null} decision
 * @property {number | null} decided_at
 */

/**
 * @typedef {object} Job
 * @property {string} schedule
 * @property {string} time_zone
 * @property {number | null} next
 * @property {boolean} is_overdue
 * @property {Turn | null} running
 * @property {{turn: Turn, outcome: string, took_ms: number, why: string} | null} last
 */

/**
 * @typedef {object} Container
 * @property {string} name
 * @property {string} image
 * @property {string} state
 * @property {boolean} failing
 * @property {boolean | null} healthy
 * @property {number | null} exit_code
 * @property {number | null} uptime_ms
 * @property {number} restarts
 */

/**
 * @typedef {object} Rollout
 * @property {{name: string, version: number, channel: string, arch: string, bytes: number}} release
 * @property {string} state
 * @property {string} why
 * @property {number | null} stale_since
 * @property {{name: string, wave: number, committed: number, phase: string, why: string}[]} boards
 */

/**
 * @typedef {object} Preview
 * @property {string | null} program
 * @property {{name: string, image: string}[]} containers
 * @property {{port: number, protocol: string, address: string | null}[]} ports
 * @property {{about: string}[]} paths
 * @property {string[]} set_aside
 */

/** @typedef {{number: number, started: number, missed: number}} Turn */
/** @typedef {{code: string, subject: string, text: string, next: string, instances: string[]}} Problem */
/** @typedef {{uptime_ms: number | null, restarts: number, containers: Container[]}} Detail */
/** @typedef {{role: string, can_order: boolean, why: string}} Session */
/** @typedef {{at_ms: number, event: string, text: string, instance?: string, routine?: boolean}} MeshEvent */

/** @typedef {{values: Record<string, number>, missing: Record<string, string>}} Readings */
/** @typedef {Readings & {service: string, containers: Record<string, Readings>}} InstanceReadings */
/** @typedef {{node: string, age_ms: number | null, stale: string | null}} Freshness */
/** @typedef {Readings & Freshness & {instances: Record<string, InstanceReadings>}} BoardReadings */
/** @typedef {{boards: BoardReadings[], services: Record<string, Readings>}} Telemetry */
/** @typedef {{start: number, step: number, series: Record<string, (number | null)[]>, silent: string[]}} Past */

/** @typedef {{instance: string, board: string, weight: number | null, share: number}} Target */
/** @typedef {{service: string, port: string, protocol: string, published: number | null}} Port */
/** @typedef {Port & {policy: string, targets: Target[]}} Route */

/**
 * @typedef {object} Revision
 * @property {number} number
 * @property {number | null} previous
 * @property {number} at
 * @property {string} operator
 * @property {string} cause
 * @property {string} changes
 * @property {boolean} is_present
 * @property {boolean} is_revoked
 */

/** @typedef {{kind: string | null, files: {name: string, text: string}[], settings: string}} RevisionFiles */
/** @typedef {{state: string, at: number | null, board: string, role: string, pinned: boolean}} SavedState */
/** @typedef {{state: string, at: number, revision: number | null, boards: string[]}} UndoState */
/** @typedef {{from: number, to: number | null, changes: {from: number, to: number, bytes: number}[]}} Period */
/**
 * @typedef {object} SavedStates
 * @property {SavedState[]} states
 * @property {string[]} silent
 * @property {UndoState[]} [before_updates]
 * @property {UndoState[]} [before_takeovers]
 * @property {{at: number}[]} [rewinds]
 * @property {Period[]} [history]
 */
/** @typedef {{name: string, kind: string, bytes: number | null, at: number}} FolderEntry */
/** @typedef {{id: string, at: number, doubt: string | null}} Backup */
/** @typedef {{job: string, backups: Backup[], failure: string | null}} BackupJob */
/** @typedef {{newer: string[], at: number, failure: string | null}} ImageCheck */
/** @typedef {{kind: string, text: string, bytes?: number, of?: number}} Step */

/** @typedef {"good" | "warn" | "bad" | "busy" | "off"} Tone */

export {};
