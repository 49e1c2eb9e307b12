package catalog

// Book returns the loaded catalog.
//
// Deprecated: use Catalog.
func (l *Loader) Book() *Catalog { return l.Catalog() }
