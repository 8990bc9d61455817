package main

import (
	"encoding/json/v2"
	"io"
	"log"
	"net/http"
)

const (
	plainJSON = "application/json"
	// The media types of version 2 of the REST Proxy: for records with JSON values, and for everything else.
	recordsV2, controlV2 = "application/vnd.kafka.json.v2+json", "application/vnd.kafka.v2+json"
)

// httpClient keeps a connection for each client, and uses no proxy.
var httpClient = http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64, DisableCompression: true}}

// open returns the body of a successful response. The media type is that of the request's body, or else the accepted one.
func open(method, path, mediaType string, body io.Reader) io.ReadCloser {
	request, err := http.NewRequest(method, *baseURL+path, body)
	check(err, "build a request")
	if body != nil {
		request.Header.Set("Content-Type", mediaType)
	} else {
		request.Header.Set("Accept", mediaType)
	}
	response, err := httpClient.Do(request)
	check(err, "send a request")
	if response.StatusCode >= http.StatusMultipleChoices {
		message, _ := io.ReadAll(io.LimitReader(response.Body, 500))
		log.Fatalf("%s %s returned %s: %s", method, path, response.Status, message)
	}
	return response.Body
}

// call decodes a whole response.
func call[Response any](method, path, mediaType string, body io.Reader) (decoded Response) {
	response := open(method, path, mediaType, body)
	defer response.Close()
	check(json.UnmarshalRead(response, &decoded), "decode the response of "+path)
	return decoded
}
