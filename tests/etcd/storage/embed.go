// Stands in for go.etcd.io/etcd/server/v3/embed, so that ../suites.sh need not build etcd.
package embed

import "time"

// Config has the only settings that Kubernetes' storage tests change.
type Config struct{ ExperimentalWatchProgressNotifyInterval, WatchProgressNotifyInterval time.Duration }
