package leaseowner

import "encoding/json"

// jsonOwner is an Owner in a backup. A namespace can have any bytes, which a JSON string cannot.
type jsonOwner struct {
	User      string `json:"user,omitempty"`
	Namespace []byte `json:"namespace,omitempty"`
}

// MarshalJSON implements json.Marshaler.
func (o Owner) MarshalJSON() ([]byte, error) {
	return json.Marshal(jsonOwner{o.User, []byte(o.Namespace)})
}

// UnmarshalJSON implements json.Unmarshaler.
func (o *Owner) UnmarshalJSON(data []byte) error {
	var j jsonOwner
	err := json.Unmarshal(data, &j)
	*o = Owner{User: j.User, Namespace: string(j.Namespace)}
	return err
}
