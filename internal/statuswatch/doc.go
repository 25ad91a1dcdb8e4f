// Package statuswatch follows a fabric with one watcher, for all who look at it. The watcher knows the newest snapshot and
// the last hour. When nobody looks any more, it stops within an hour, unless [Config] says otherwise.
package statuswatch
