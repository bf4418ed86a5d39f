package piko

import (
	"time"

	"piko/internal/abi"
)

var (
	// Cache is a best-effort cache shared by the plugin's instances on one node. It never waits.
	Cache cache
	// KV is the plugin's key-value store. With store.url, all nodes share it. A ttl of 0 never expires.
	KV kv
)

type (
	cache struct{}
	kv    struct{}
)

// milliseconds rounds up, so that a short duration does not become 0.
func milliseconds(d time.Duration) uint64 {
	return (uint64(max(d, 0)) + uint64(time.Millisecond) - 1) / uint64(time.Millisecond)
}

// Get returns nil on a miss.
func (cache) Get(key string) []byte {
	ret := abi.Begin()
	defer abi.End()
	abi.CacheGet(abi.Ptr(key), abi.Len(key), ret)
	return abi.OptionalBytes(ret)
}

// Set stores a value for at most ttl.
func (cache) Set(key string, value []byte, ttl time.Duration) {
	abi.Begin()
	defer abi.End()
	abi.CacheSet(abi.Ptr(key), abi.Len(key), abi.Ptr(value), abi.Len(value), milliseconds(ttl))
}

// Delete removes a key.
func (cache) Delete(key string) {
	abi.Begin()
	defer abi.End()
	abi.CacheDelete(abi.Ptr(key), abi.Len(key))
}

// Get returns nil if the key is unset.
func (kv) Get(key string) ([]byte, error) {
	ret := abi.Begin()
	defer abi.End()
	abi.KvGet(abi.Ptr(key), abi.Len(key), ret)
	if err := (operation{function: "KV.Get"}).result(ret, 4, kvErrors); err != nil {
		return nil, err
	}
	return abi.OptionalBytes(ret + 4), nil
}

// Set stores a value.
func (kv) Set(key string, value []byte, ttl time.Duration) error {
	ret := abi.Begin()
	defer abi.End()
	abi.KvSet(abi.Ptr(key), abi.Len(key), abi.Ptr(value), abi.Len(value), abi.Bool(ttl != 0), milliseconds(ttl), ret)
	return operation{function: "KV.Set"}.result(ret, 1, kvErrors)
}

// SetIfAbsent atomically stores a value unless the key exists, and reports whether it did.
func (kv) SetIfAbsent(key string, value []byte, ttl time.Duration) (bool, error) {
	ret := abi.Begin()
	defer abi.End()
	abi.KvSetIfAbsent(
		abi.Ptr(key), abi.Len(key), abi.Ptr(value), abi.Len(value), abi.Bool(ttl != 0), milliseconds(ttl), ret)
	err := operation{function: "KV.SetIfAbsent"}.result(ret, 1, kvErrors)
	return err == nil && abi.U8(ret+1) != 0, err
}

// Delete removes a key.
func (kv) Delete(key string) error {
	ret := abi.Begin()
	defer abi.End()
	abi.KvDelete(abi.Ptr(key), abi.Len(key), ret)
	return operation{function: "KV.Delete"}.result(ret, 1, kvErrors)
}

// Increment atomically adds delta and returns the new value. Only a new counter uses ttl.
func (kv) Increment(key string, delta int64, ttl time.Duration) (int64, error) {
	ret := abi.Begin()
	defer abi.End()
	abi.KvIncrement(abi.Ptr(key), abi.Len(key), uint64(delta), abi.Bool(ttl != 0), milliseconds(ttl), ret)
	if err := (operation{function: "KV.Increment"}).result(ret, 8, kvErrors); err != nil {
		return 0, err
	}
	return int64(abi.U64(ret + 8)), nil
}

// Count adds to a fixed-window counter. It returns the window's total and the time until the window ends.
func Count(key string, delta uint64, window time.Duration) (total uint64, reset time.Duration, err error) {
	ret := abi.Begin()
	defer abi.End()
	abi.CountersAdd(abi.Ptr(key), abi.Len(key), delta, milliseconds(window), ret)
	if err := (operation{function: "Count"}).result(ret, 8, kvErrors); err != nil {
		return 0, 0, err
	}
	return abi.U64(ret + 8), time.Duration(abi.U64(ret+16)) * time.Millisecond, nil
}
