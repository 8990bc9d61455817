package main

import (
	"bufio"
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"io"
	"log"
	"net/http"
	"sync/atomic"
)

const recordsPerRequest = 1000

// report is the outcome of one record. The code of a written record is 200 in version 3, and absent in version 2.
type report struct {
	Offset    *int64 `json:"offset"`
	ErrorCode int    `json:"error_code"`
	Error     string `json:"error"`
	Message   string `json:"message"`
}

// written checks the reports on `sent` records, and returns that number.
func written(sent int, reports ...report) int {
	for _, one := range reports {
		if one.Offset == nil || (one.ErrorCode != 0 && one.ErrorCode != http.StatusOK) {
			log.Fatalf("a record was not written to %s: error %d: %s%s", *topic, one.ErrorCode, one.Error, one.Message)
		}
	}
	if len(reports) != sent {
		log.Fatalf("a response reports %d of %d records", len(reports), sent)
	}
	return sent
}

// An encoder appends one element of a request's list. `number` is its position.
type encoder func(body []byte, number int, value []byte) []byte

// postLists sends a client's records as the JSON array `member`, with one request in flight.
func postLists(index int, member string, appendRecord encoder, post func(io.Reader) []report) worker {
	nextValue := valueSource(index)
	return func(stop *atomic.Bool) {
		repeat(stop, share(index), func(sent int) int {
			count := min(recordsPerRequest, share(index)-sent)
			body := fmt.Appendf(make([]byte, 0, count*(*recordBytes+64)), `{%q:[`, member)
			for number := range count {
				body = append(appendRecord(body, number, nextValue()), ',')
			}
			body = append(bytes.TrimSuffix(body, []byte(",")), "]}"...)
			return written(count, post(bytes.NewReader(body))...)
		})
	}
}

func newHTTPProducer(index int) worker {
	appendRecord := func(body []byte, _ int, value []byte) []byte { return fmt.Appendf(body, `{"value":%s}`, value) }
	return postLists(index, "records", appendRecord, func(body io.Reader) []report {
		type response struct {
			Offsets []report `json:"offsets"`
		}
		return call[response](http.MethodPost, "/topics/"+*topic, recordsV2, body).Offsets
	})
}

// recordsPath is the topic's route in version 3.
func recordsPath() string {
	type response struct {
		Data [1]struct {
			ID string `json:"cluster_id"`
		} `json:"data"`
	}
	clusters := call[response](http.MethodGet, "/v3/clusters", plainJSON, nil)
	return fmt.Sprintf("/v3/clusters/%s/topics/%s/records", clusters.Data[0].ID, *topic)
}

func newHTTPBatchProducer(index int) worker {
	path := recordsPath() + ":batch"
	appendRecord := func(body []byte, number int, value []byte) []byte {
		return fmt.Appendf(body, `{"id":"%d","value":{"type":"JSON","data":%s}}`, number, value)
	}
	return postLists(index, "entries", appendRecord, func(body io.Reader) []report {
		type response struct {
			Successes []report `json:"successes"`
			Failures  []report `json:"failures"`
		}
		reports := call[response](http.MethodPost, path, plainJSON, body)
		return append(reports.Failures, reports.Successes...)
	})
}

// newHTTPStreamProducer sends all its records in one chunked request, and reads the reports meanwhile.
func newHTTPStreamProducer(index int) worker {
	path, nextValue := recordsPath(), valueSource(index)
	return func(*atomic.Bool) {
		body, sending := io.Pipe()
		go func() {
			buffered := bufio.NewWriterSize(sending, 64<<10)
			for range share(index) {
				fmt.Fprintf(buffered, `{"value":{"type":"JSON","data":%s}}`+"\n", nextValue())
			}
			sending.CloseWithError(buffered.Flush())
		}()
		response := open(http.MethodPost, path, plainJSON, body)
		defer response.Close()
		reports := jsontext.NewDecoder(response)
		for range share(index) {
			var one report
			check(json.UnmarshalDecode(reports, &one), "read a stream's report")
			done.total.Add(int64(written(1, one)))
		}
	}
}
