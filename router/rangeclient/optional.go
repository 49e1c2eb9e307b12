package rangeclient

import (
	"github.com/pontoon-kv/pontoon/internal/optional"
	"github.com/pontoon-kv/pontoon/internal/revision/pace"
)

// Other packages find these methods by type assertion.
var (
	_ pace.Source            = (*Client)(nil)
	_ optional.Liveness      = (*Client)(nil)
	_ optional.Forwarder     = (*Client)(nil)
	_ optional.BoundedReader = (*Client)(nil)
	_ optional.LeaderCache   = (*Client)(nil)
	_ optional.Avoider       = (*Client)(nil)
)
