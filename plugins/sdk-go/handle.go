package piko

import "piko/internal/abi"

// handle is a borrowed resource. Each method calls the resource's imports of one signature.
type handle uint32

func (h handle) text(call func(self, ret uint32)) string {
	ret := abi.Begin()
	defer abi.End()
	call(uint32(h), ret)
	return abi.String(ret)
}

func (h handle) optional(call func(self, ret uint32)) []byte {
	ret := abi.Begin()
	defer abi.End()
	call(uint32(h), ret)
	return abi.OptionalBytes(ret)
}

func (h handle) headers(call func(self, ret uint32)) Headers {
	ret := abi.Begin()
	defer abi.End()
	call(uint32(h), ret)
	return liftHeaders(ret)
}

func (h handle) lookup(call func(self, key, keyLen, ret uint32), key string) []byte {
	ret := abi.Begin()
	defer abi.End()
	call(uint32(h), abi.Ptr(key), abi.Len(key), ret)
	return abi.OptionalBytes(ret)
}

func (h handle) values(call func(self, key, keyLen, ret uint32), key string) []string {
	ret := abi.Begin()
	defer abi.End()
	call(uint32(h), abi.Ptr(key), abi.Len(key), ret)
	return abi.Strings(ret)
}

func (h handle) enable(function string, call func(self, ret uint32)) error {
	ret := abi.Begin()
	defer abi.End()
	call(uint32(h), ret)
	return operation{function: function}.result(ret, 1, editErrors)
}

func (h handle) edit(op operation, call func(self, value, valueLen, ret uint32), value string) error {
	ret := abi.Begin()
	defer abi.End()
	call(uint32(h), abi.Ptr(value), abi.Len(value), ret)
	return op.result(ret, 1, editErrors)
}

func (h handle) put(function string, call func(self, key, keyLen, value, valueLen, ret uint32), key, value string) error {
	ret := abi.Begin()
	defer abi.End()
	call(uint32(h), abi.Ptr(key), abi.Len(key), abi.Ptr(value), abi.Len(value), ret)
	return operation{function, key}.result(ret, 1, editErrors)
}
