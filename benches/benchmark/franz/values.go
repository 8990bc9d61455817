package main

import (
	"bytes"
	"encoding/binary"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
)

// With a rate, a value starts with the time of its Produce call.
const timeBytes = 8

// allValues are the lines of -values, or else one random value.
var allValues = sync.OnceValue(func() [][]byte {
	if *valuesFile == "" {
		value := make([]byte, *recordBytes)
		for index := range value {
			value[index] = byte(rand.Uint32())
		}
		return [][]byte{value}
	}
	text, err := os.ReadFile(*valuesFile)
	check(err, "read -values")
	values := bytes.Split(bytes.TrimSuffix(text, []byte("\n")), []byte("\n"))
	for index, value := range values {
		if len(value) != *recordBytes {
			log.Fatalf("line %d of %s has %d bytes, but -record-bytes is %d", index+1, *valuesFile, len(value), *recordBytes)
		}
	}
	return values
})

// valueSource returns a function that cycles through the values. Each client starts at another one.
func valueSource(index int) func() []byte {
	values := allValues()
	next := len(values) * index / *clients
	return func() []byte {
		next++
		if next >= len(values) {
			next = 0
		}
		return values[next]
	}
}

// key is the key of a producer's record number `sent`. With -keys, the first records have each key once.
func key(sent int) []byte {
	number := rand.Uint64()
	if sent < *keys {
		number = uint64(sent)
	} else if *keys > 0 {
		number %= uint64(*keys)
	}
	if *valuesFile != "" {
		// A consumer of JSON over HTTP rejects any other key.
		return strconv.AppendUint(nil, number, 10)
	}
	return binary.BigEndian.AppendUint64(nil, number)
}
