package auth

// Access is what a client may do by one copy of the users and roles. It is for callers that check many keys
// at a time. Two values can be compared: if they are equal, they permit the same.
type Access struct {
	refusal error // of everything; nil: none
	all     bool
	keys    *access // if neither is set
}

// Access returns what a client may do.
func (c *Copy) Access(id Identity) Access {
	if !c.Enabled() {
		return Everything()
	}
	u := c.users[id.User]
	if err := c.checkAlive(id, u.message()); err != nil {
		return Access{refusal: err}
	}
	switch {
	case u == nil:
		return Access{keys: &access{}}
	case u.root:
		return Everything()
	}
	return Access{keys: c.roles.access(u)}
}

// Everything is the access of a client that needs no permission.
func Everything() Access { return Access{all: true} }

// Refused is the access of a client that could not be identified. Its refusal is etcd's error.
func Refused(refusal error) Access { return Access{refusal: refusal} }

// Check returns etcd's error if the client may not do everything that a request needs.
func (a Access) Check(needs ...Need) error {
	if a.refusal != nil || a.all {
		return a.refusal
	}
	return a.keys.check(needs)
}
