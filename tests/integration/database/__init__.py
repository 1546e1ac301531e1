"""The metadata store on real database servers."""
