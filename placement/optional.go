package placement

import (
	"github.com/pontoon-kv/pontoon/internal/revision/pace"
)

// Other packages find these methods by type assertion.
var (
	_ pace.Source = (*Client)(nil)
)
