"""The bill of materials without Syft. tests/integration/installation/test_package.py checks the one in a real archive."""

from scripts.sbom import sbom_file


def test_a_build_without_syft_continues_with_a_warning(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("PATH", str(tmp_path))
    assert sbom_file({}, "name", "1", 0) == {}
    output, warning = capsys.readouterr()
    assert output == ""  # scripts/image.sh reads the archive's path from there
    assert "no software bill of materials" in warning
    assert "install `syft`" in warning
