package etcdfile

import "bytes"

// settingsBucket maps the names of cluster settings to their values. etcd and Pontoon 0.8.0 ignore it.
const settingsBucket = "pontoonSettings"

func settingBuckets(settings map[string][]byte) []Bucket {
	if len(settings) == 0 {
		return nil
	}
	var records []Record
	for name, value := range settings {
		records = append(records, Record{[]byte(name), value})
	}
	return []Bucket{{settingsBucket, records}}
}

func (f *File) readSettings(c *Content) error {
	return f.Records(settingsBucket, func(name, value []byte) error {
		if c.Settings == nil {
			c.Settings = map[string][]byte{}
		}
		c.Settings[string(name)] = bytes.Clone(value)
		return nil
	})
}
