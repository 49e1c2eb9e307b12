package term

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strconv"
)

// PrintFields prints an answer as etcdctl does with --write-out=fields: the names and values of its JSON,
// one on a line. An empty line ends each element of a list.
func PrintFields(w io.Writer, found any) error {
	raw, err := json.Marshal(found)
	if err != nil {
		return err
	}
	d := json.NewDecoder(bytes.NewReader(raw))
	d.UseNumber()
	_, err = printField(w, d, "")
	return err
}

// printField prints the next value, and reports whether it is an object.
func printField(w io.Writer, d *json.Decoder, name string) (object bool, err error) {
	token, err := d.Token()
	if err != nil {
		return false, err
	}
	switch token {
	case json.Delim('{'):
		for d.More() {
			key, err := d.Token()
			if err != nil {
				return true, err
			}
			if _, err := printField(w, d, fmt.Sprint(key)); err != nil {
				return true, err
			}
		}
	case json.Delim('['):
		for d.More() {
			element, err := printField(w, d, name)
			if err != nil {
				return false, err
			}
			if element {
				fmt.Fprintln(w)
			}
		}
	default:
		switch value := token.(type) {
		case string:
			token = strconv.Quote(value)
		case nil:
			token = "null"
		}
		_, err := fmt.Fprintf(w, "%q : %v\n", name, token)
		return false, err
	}
	_, err = d.Token() // the end of the object or list
	return token == json.Delim('{'), err
}
