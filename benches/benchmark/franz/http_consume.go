package main

import (
	"bufio"
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"log"
	"net/http"
	"strings"
	"sync/atomic"
)

// The largest response that a read may request.
const rangeLimits = "count=10000&max_bytes=8388608"

type httpRecord struct {
	Partition int32          `json:"partition"`
	Offset    int64          `json:"offset"`
	Value     jsontext.Value `json:"value"`
}

func (p positions) receive(received ...httpRecord) int {
	for _, record := range received {
		if len(record.Value) != *recordBytes {
			log.Fatalf("offset %d of %s-%d has the value %.100s", record.Offset, *topic, record.Partition, record.Value)
		}
		p.advance(record.Partition, record.Offset, record.Offset, 1)
	}
	return len(received)
}

// newHTTPRangeReader reads the partition `index` to its end.
func newHTTPRangeReader(index int) worker {
	type response struct {
		Records    []httpRecord `json:"records"`
		NextOffset int64        `json:"next_offset"`
		EndOffset  int64        `json:"end_offset"`
	}
	return func(*atomic.Bool) {
		read, route := positions{}, fmt.Sprintf("/topics/%s/partitions/%d/records?format=json&%s", *topic, index, rangeLimits)
		for page := (response{EndOffset: 1}); page.NextOffset < page.EndOffset; {
			page = call[response](http.MethodGet, fmt.Sprintf("%s&offset=%d", route, page.NextOffset), plainJSON, nil)
			read.receive(page.Records...)
		}
	}
}

// newHTTPEventReader reads the topic from its start, as server-sent events.
func newHTTPEventReader(int) worker {
	return func(*atomic.Bool) {
		response := open(http.MethodGet, "/topics/"+*topic+"/tail?format=json&offset=earliest", "text/event-stream", nil)
		defer response.Close()
		lines, read, event := bufio.NewScanner(bufio.NewReaderSize(response, 64<<10)), positions{}, ""
		for consumed := 0; consumed < *records; {
			if !lines.Scan() {
				log.Fatalf("the tail of %s ended after %d records: %v", *topic, consumed, lines.Err())
			}
			field, value, _ := bytes.Cut(lines.Bytes(), []byte(":"))
			switch {
			case len(lines.Bytes()) == 0:
				event = ""
			case string(field) == "event":
				event = string(bytes.TrimSpace(value))
			case string(field) == "data" && event == "":
				var record httpRecord
				check(json.Unmarshal(value, &record), "decode an event")
				consumed += read.receive(record)
			case string(field) == "data" && event != "position":
				log.Fatalf("the tail of %s sent the event %s:%s", *topic, event, value)
			}
		}
	}
}

// newHTTPConsumer reads the topic through a consumer instance, in a new group.
func newHTTPConsumer(index int) worker {
	return func(*atomic.Bool) {
		group := "/consumers/" + name(index)
		instance := group + "/instances/load"
		post := func(path, body string) { open(http.MethodPost, path, controlV2, strings.NewReader(body)).Close() }
		post(group, `{"name":"load","format":"json","auto.offset.reset":"earliest"}`)
		post(instance+"/subscription", fmt.Sprintf(`{"topics":[%q]}`, *topic))
		read := positions{}
		for consumed := 0; consumed < *records; {
			consumed += read.receive(call[[]httpRecord](http.MethodGet, instance+"/records", recordsV2, nil)...)
		}
		open(http.MethodDelete, instance, controlV2, nil).Close()
	}
}
